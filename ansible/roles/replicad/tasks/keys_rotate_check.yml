---
# For rolling_change.yml: restart the node unless it signs with its new key already.
- name: Read the state of the rotation
  ansible.builtin.include_tasks: keys_rotate_step.yml
  vars:
    replicad_rotate_step: status

- name: Store whether the node must be restarted
  ansible.builtin.set_fact:
    replicad_restart_needed: >-
      {{ (replicad_node_info.rotating | default(false))
         and (replicad_rotate.state == 'prepared' or replicad_rotate.signs_with != replicad_rotate.key_id) }}
