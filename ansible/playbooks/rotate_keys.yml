---
# Replace the signing keys of all nodes, or with -e node=log-2 of one node, while the cluster accepts posts. If a run
# fails, run it again; it finishes the interrupted rotation first.
- name: Check all nodes before any change
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  become: true
  tasks:
    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

    - name: Check that the inventory lists the nodes of the cluster
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: node_list

    - name: Choose the keys to replace
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: keys_rotate_select

    - name: Check that the cluster keeps a majority during restarts
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: check_first_restart

- name: Create the new keys, and add their public keys to all configurations
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Create this node's new key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: keys_rotate_step
      vars:
        replicad_rotate_step: prepare
      when: replicad_restart_needed

    - name: Reload the configuration of this node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: update_config

- name: Activate the new keys one node at a time
  ansible.builtin.import_playbook: parts/rolling.yml
  vars:
    replicad_roll_check: keys_rotate_check
    replicad_roll_change: [keys_rotate_activate]

- name: Retire the old keys, and add their last offsets to all configurations
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Retire this node's old key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: keys_rotate_retire

    - name: Reload the configuration of this node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: update_config

- name: Check that the cluster replicates
  ansible.builtin.import_playbook: parts/check_replication.yml
