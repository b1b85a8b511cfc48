---
# Restore the log after losing all nodes: ansible-playbook replicad.cluster.restore [-e backup=FILE]
# The source is the archive, unless FILE names a backup on the controller. The playbook deploys the cluster like
# replicad.cluster.deploy, except that every node starts with the restored log. If a run fails, run it again.
- name: Confirm the restore
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  vars_prompt:
    - name: replicad_restore_confirm
      prompt: >-
        This starts a cluster from the archive or a backup, and any later posts are lost. Make sure that the old hosts
        stay off, or they will accept posts from clients that still use them. Type the cluster's name to confirm
      private: false
  tasks:
    - name: Check the backup's path and the confirmation
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: restore_confirm

- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: restore
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]
    _replicad_checks_only: true

- name: Inspect the archives
  hosts: "{{ 'replicad_archivers' if 'replicad_archivers' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Inspect the archive
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: inspect_archive

- name: Check all hosts before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Check that the log can be restored
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: restore_check

- name: Convert the archive to a backup
  hosts: "{{ '_replicad_source' if '_replicad_source' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Convert the archive
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: convert_archive

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: restore
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]

- name: Create the signing keys, and restore the log on every node
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Create the CA on the controller
      ansible.builtin.import_role:
        name: replicad.cluster.replicad_pki

    - name: Install the packages and create the signing key
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: prepare
      vars:
        replicad_key_event: restored

    - name: Restore the log
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: restore

- name: Start the workers one at a time
  hosts: replicad_workers
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_worker

- name: Start the master
  hosts: "{{ 'replicad_master' if 'replicad_master' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_master

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml
  vars:
    replicad_test_message: "restored by Ansible: {{ backup | default('the archive') | basename }}"

- name: Finish the restore
  ansible.builtin.import_playbook: parts/after_loss.yml
  vars:
    _replicad_has_new_history: true
    _replicad_newest_ms: "{{ _replicad_restore.newest_ms }}"
    _replicad_replaced_hosts: "{{ replicad_ignore_archives | default([]) | replicad.cluster.host_list }}"
