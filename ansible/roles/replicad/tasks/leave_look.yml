---
- name: Check that the worker is not the master
  ansible.builtin.assert:
    that: worker | default('') not in groups['master']
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ worker | default('') }} is the master in the inventory. Only workers can be removed;
      first swap its group with that of another host

- name: Check the state of the cluster
  ansible.builtin.include_tasks: change_look.yml
  vars:
    replicad_change: remove
    replicad_change_hosts: "{{ groups['replicad'] | difference([worker]) }}"

# The worker's vote counts until the new list of voters is in force: both lists need a majority.
- name: Check that enough voters remain
  ansible.builtin.assert:
    that: replicad_counted | replicad.cluster.can_leave(replicad_change_node)
    quiet: true
    fail_msg: >-
      Nothing was changed: a majority is needed both with {{ replicad_change_node }} ({{ replicad_counted.quorum }} of
      {{ replicad_counted.voters | length }} voters) and without it ({{ replicad_leave_voters | length // 2 + 1 }} of
      {{ replicad_leave_voters | length }}), but {{ replicad_counted.bad }}. Repair that node first
  vars:
    replicad_leave_voters: "{{ replicad_counted.voters | difference([replicad_change_node]) }}"

# With two voters, posts wait whenever one of them restarts.
- name: Allow restarts without a majority if two voters remain
  ansible.builtin.set_fact:
    replicad_roll_anyway: >-
      {{ replicad_roll_anyway | bool or replicad_counted.voters | difference([replicad_change_node]) | length <= 2 }}
