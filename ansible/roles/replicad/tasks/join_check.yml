---
- name: Check the state of the cluster
  ansible.builtin.include_tasks: membership_check.yml
  vars:
    replicad_change: add
    replicad_change_hosts: "{{ groups['replicad'] }}"

- name: Check that a majority stays up during the restarts
  ansible.builtin.assert:
    that: replicad_roll_anyway | bool or replicad_change_node in replicad_voters or replicad_voters_behind == []
    quiet: true
    fail_msg: >-
      Nothing was changed: every node must be restarted, so all voters must be in sync. {{ replicad_status_text }}.
      Repair the node, or remove a lost one with replicad.cluster.remove_worker. If posts may wait, add -e
      replicad_roll_anyway=true

# With two voters, posts wait whenever one of them restarts.
- name: Allow restarts without a majority if there are two voters
  ansible.builtin.set_fact:
    replicad_roll_anyway: "{{ replicad_roll_anyway | bool or replicad_voters | difference([replicad_change_node]) | length <= 2 }}"
