---
# Rotate the signing keys of all nodes while the cluster stays online. To rotate a single node's key, pass -e
# node=node-2. If a run fails, run it again to finish the interrupted rotation.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: rotate_keys
    _replicad_checks_only: true

- name: Check all nodes before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Check the node name
      ansible.builtin.assert:
        that: node is not defined or node in replicad_peers | map(attribute='name')
        quiet: true
        fail_msg: >-
          Nothing was changed: there is no node {{ node | default('') }}. Set node to one of
          {{ replicad_peers | map(attribute='name') | join(', ') }}, or leave it out to rotate all keys
      run_once: true

    - name: Look for an interrupted rotation
      ansible.builtin.set_fact:
        replicad_rotating: "{{ replicad_peers | selectattr('rotating') | map(attribute='name') }}"
      run_once: true

    - name: Report the interrupted rotation
      ansible.builtin.debug:
        msg: >-
          finishing the interrupted rotation of {{ replicad_rotating | join(', ') }}. To rotate other keys, run
          replicad.cluster.rotate_keys again
      when: replicad_rotating != []
      run_once: true

    - name: Choose the keys to replace
      ansible.builtin.set_fact:
        replicad_restart_needed: "{{ replicad_node in (replicad_rotating or [node | default(replicad_node)]) }}"

    - name: Check that the cluster keeps a majority during restarts
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_restart

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: rotate_keys

- name: Create the new keys, and add their public keys to all configurations
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Mark the key for replacement
      replicad.cluster.fleet_node:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ replicad_node }}"
        event: rotating
      when: replicad_restart_needed

    - name: Create this node's new key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rotate_key
      vars:
        replicad_rotate_step: prepare
      when: replicad_restart_needed

    - name: Write and reload the configuration
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: configure
      vars:
        replicad_reloads: true

- name: Activate the new keys one node at a time
  hosts: "{{ groups | replicad.cluster.rolling_order }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Read the state of the rotation
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rotate_key
      vars:
        replicad_rotate_step: status
      when: _replicad_node_info.rotating | default(false)

    - name: Determine whether the node still signs with its old key
      ansible.builtin.set_fact:
        replicad_restart_needed: >-
          {{ _replicad_node_info.rotating | default(false)
             and (replicad_key_state.state == 'prepared' or replicad_key_state.signs_with != replicad_key_state.key_id) }}
      vars:
        replicad_key_state: "{{ replicad_rotate.objects | first }}"

    - name: Prepare for the restart
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: drain

    - name: Replace the key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rotate_key
      vars:
        replicad_rotate_step: activate
      when: replicad_restart_needed

    # The key is passed as a systemd credential, which is copied only when the unit starts.
    - name: Restart the node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: start
      vars:
        replicad_restarts: "{{ replicad_restart_needed }}"
        replicad_is_rolling: true

- name: Retire the old keys and add their end offsets to all configurations
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Retire this node's old key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rotate_key
      vars:
        replicad_rotate_step: retire
      when: _replicad_node_info.rotating | default(false)

    - name: Write and reload the configuration
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: configure
      vars:
        replicad_reloads: true

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
  vars:
    _replicad_auditor_step: policy
