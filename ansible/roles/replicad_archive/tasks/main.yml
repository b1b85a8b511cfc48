---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - _replicad_archive_is_bucket or (replicad_archive_target is match('/[^\s]+$') and not replicad_archive_lock)
    quiet: true
    fail_msg: replicad_archive_target must be s3://BUCKET/PREFIX or an absolute path, and replicad_archive_lock requires S3

- name: Run the preflight check
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: preflight
  when: replicad_has_passed_preflight is not defined

- name: Inspect the host and load the replicad role's variables
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: inspect
    public: true

- name: Install the package
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install
  vars:
    replicad_implied_groups: [replicad_archivers]

- name: Report the service in check mode
  ansible.builtin.debug:
    msg: would check the settings, the consumer and replicad-archive.service
  when: ansible_check_mode

- name: Configure and start the archiver
  ansible.builtin.include_tasks: service.yml
  when: not ansible_check_mode and _replicad_archiver_secret is exists

- name: Report an archiver that has not been deployed
  ansible.builtin.debug:
    msg: "WARNING: this archiver has no token yet. Run replicad.cluster.deploy to create one and start the archiver"
  when: not ansible_check_mode and _replicad_archiver_secret is not exists
