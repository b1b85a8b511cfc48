---
# Remove copies of the log that an interrupted backup.yml or restore.yml left on this host.
- name: Find old copies
  ansible.builtin.find:
    paths: "{{ replicad_backup_space }}"
    patterns: [replicad-backup-*, replicad-restore-*]
    file_type: directory
    age: 1d # a newer one may be in use
  register: replicad_temp_copies

- name: Remove old copies
  ansible.builtin.file:
    path: "{{ replicad_temp_copy.path }}"
    state: absent
  loop: "{{ replicad_temp_copies.files }}"
  loop_control:
    loop_var: replicad_temp_copy
    label: "{{ replicad_temp_copy.path }}"
