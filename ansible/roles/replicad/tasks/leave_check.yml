---
- name: Check that the worker is not the master
  ansible.builtin.assert:
    that: worker | default('') not in groups['master']
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ worker | default('') }} is the master in the inventory. Only workers can be removed;
      first swap its group with that of another host

- name: Check the state of the cluster
  ansible.builtin.include_tasks: membership_check.yml
  vars:
    replicad_change: remove
    replicad_change_hosts: "{{ groups['replicad'] | difference([worker]) }}"

# The worker's vote counts until the new list of voters is in force: both lists need a majority.
- name: Check that enough voters remain
  ansible.builtin.assert:
    that: replicad_removed_node.can_remove | default(replicad_removed_node == {}) # it may be gone after an earlier run
    quiet: true
    fail_msg: >-
      Nothing was changed: a majority of the voters must be in sync both with and without {{ replicad_change_node }}.
      {{ replicad_status_text }}. Repair that first
  vars:
    replicad_removed_node: "{{ replicad_nodes | selectattr('node', 'eq', replicad_change_node) | first | default({}) }}"

# With two voters, posts wait whenever one of them restarts.
- name: Allow restarts without a majority if two voters remain
  ansible.builtin.set_fact:
    replicad_roll_anyway: "{{ replicad_roll_anyway | bool or replicad_voters | difference([replicad_change_node]) | length <= 2 }}"
