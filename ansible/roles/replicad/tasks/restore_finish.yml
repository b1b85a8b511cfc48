---
- name: Remove the record of the restore
  ansible.builtin.file:
    path: "{{ replicad_restore_marker }}"
    state: absent
