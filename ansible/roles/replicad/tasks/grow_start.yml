---
- name: Deploy the new node and wait until it has caught up
  ansible.builtin.import_tasks: main.yml
  vars:
    replicad_has_passed_preflight: true
    replicad_role: worker

- name: Check that the new node can reach the master
  ansible.builtin.assert:
    that: replicad_started.master != ''
    quiet: true
    fail_msg: >-
      {{ replicad_node }} cannot reach a master at
      {{ replicad_peers | rejectattr('name', 'eq', replicad_node) | map(attribute='address') | join(', ') }}, so it
      is not a voter yet. The cluster continues without it. Fix the connection

- name: Record the node as a voter
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: voting
