---
# Restore the log from a backup after losing all nodes: ansible-playbook replicad.cluster.restore -e backup=FILE
# FILE is a path on the controller, and the hosts must not already contain a log. The playbook deploys the cluster like
# replicad.cluster.deploy, except that every node starts with the restored log. If a run fails, run it again with the
# same file.
- name: Confirm the restore, before the preflight check records any new hosts
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  vars_prompt:
    - name: replicad_restore_confirm
      prompt: >-
        This starts a cluster from a backup. Posts that were acknowledged after the backup are lost. Type the
        cluster's name to confirm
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
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers]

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

    - name: Create the CA on the controller
      ansible.builtin.import_role:
        name: replicad.cluster.replicad_pki

- name: Create the signing keys, and restore the log on every node
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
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
    replicad_test_message: "restored by Ansible: {{ backup | basename }}"

- name: Mark the restore as complete
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Remove the restore marker
      ansible.builtin.file:
        path: /etc/replicad/restore.sha256 # replicad_restore_marker
        state: absent

- name: Deploy the gateways and the archivers
  ansible.builtin.import_playbook: parts/clients.yml

- name: Write the Prometheus files
  ansible.builtin.import_playbook: parts/prometheus.yml

- name: Show the client connection settings
  ansible.builtin.import_playbook: parts/connect.yml

- name: Show the step for the auditor hosts
  ansible.builtin.import_playbook: parts/auditor_step.yml
  vars:
    replicad_auditor_step: >-
      The auditor hosts will raise an alarm, because the log has a new ID. See "Update an auditor host" in docs/operate/fleet.md
