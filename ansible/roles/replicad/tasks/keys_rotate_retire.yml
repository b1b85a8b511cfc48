---
- name: Record the last offset of the old key and delete it
  ansible.builtin.include_tasks: keys_rotate_step.yml
  when: replicad_node_info.rotating | default(false)
  vars:
    replicad_rotate_step: retire
