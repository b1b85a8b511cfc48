---
# Restore the log from a backup after all nodes were lost: ansible-playbook replicad.cluster.restore -e backup=FILE, a
# file on the controller. The hosts must have no log. The playbook deploys the cluster like replicad.cluster.deploy, and
# every node starts with the restored log. If a run fails, run it again with the same file.
- name: Check all hosts before any change
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  become: true
  vars_prompt:
    - name: replicad_restore_confirm
      prompt: >-
        This starts a cluster from a backup. Posts that were acknowledged after the backup are lost. Type the
        cluster's name to confirm
      private: false
  tasks:
    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

    - name: Check that the log can be restored
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: restore_check

    - name: Create the CA on the controller
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki

- name: Create the signing keys, and restore the log on every node
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Install the packages and create the signing key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: install_with_key
      vars:
        replicad_store_key_tasks: restore_store_key

    - name: Restore the log
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: restore

- name: Start the workers one at a time
  hosts: workers
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_worker

- name: Start the master
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_master
      vars:
        replicad_master_text: "restored by Ansible: {{ backup | basename }}"

- name: Mark the restore as complete
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Mark the restore as complete
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: restore_finish

- name: Deploy the gateways
  ansible.builtin.import_playbook: parts/clients.yml

- name: Write the files for Prometheus
  ansible.builtin.import_playbook: prometheus.yml
