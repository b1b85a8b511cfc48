---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - replicad_archive_is_bucket or (replicad_archive_target is match('/[^\s]+$') and not replicad_archive_lock)
    quiet: true
    fail_msg: replicad_archive_target must be s3://BUCKET/PREFIX, or an absolute directory without replicad_archive_lock

- name: Run the preflight check
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: preflight
  when: replicad_has_passed_preflight is not defined

- name: Read the state of the host, and load the variables of the role replicad
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: inspect
    public: true

# The package of a node or a gateway requires this one in its own version.
- name: Install the package
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install
  vars:
    replicad_packages: [python3-replicad]
  when: not replicad_archive_is_node and 'replicad_gateways' not in group_names

- name: Report the service in check mode
  ansible.builtin.debug:
    msg: would check the libraries, the consumer and replicad-archive.service
  when: ansible_check_mode

- name: Install and start the archiver
  ansible.builtin.include_tasks: service.yml
  when: not ansible_check_mode
