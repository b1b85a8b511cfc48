---
- name: Wait until the node can be restarted
  ansible.builtin.include_tasks: status.yml
  vars:
    replicad_status_timeout: "{{ replicad_majority_timeout }}"
    replicad_status_until: >-
      {{ replicad_this_node.can_restart | default(replicad_has_master)
         or (replicad_roll_anyway | bool and replicad_has_master and replicad_voters_behind == []) }}

- name: Check that the cluster keeps a majority without this node
  ansible.builtin.assert:
    that: replicad_this_node.can_restart | default(replicad_has_master) or replicad_roll_anyway | bool
    quiet: true
    fail_msg: >-
      {{ replicad_majority_prefix | default('') }}{{ replicad_node }} cannot be restarted now, because no majority would
      remain. {{ replicad_status_text }}. Repair that first. If posts may wait, add -e replicad_roll_anyway=true
