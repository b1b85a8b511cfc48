---
# Apply a change to one node at a time, the inventory's master last. Other playbooks import this one and set
# replicad_roll_check and replicad_roll_change. Run by itself, it applies the configuration and restarts nodes if needed.
- name: Change the nodes one at a time
  hosts: "{{ replicad_roll_pattern | default('workers:master') }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Change this node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rolling_change
