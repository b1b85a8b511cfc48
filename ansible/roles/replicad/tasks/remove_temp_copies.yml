---
# Remove copies of the log that an interrupted backup.yml or restore.yml left on this host.
- name: Find old copies
  ansible.builtin.find:
    paths: "{{ replicad_backup_space }}"
    patterns: [replicad-backup-*, replicad-restore-*]
    file_type: directory
    age: 1d # a newer one may be in use
  register: replicad_temp_copies

# Copying a large log can take more than a day, without changing the directory's modification time.
- name: Find files in them that are still being written
  ansible.builtin.find:
    paths: "{{ replicad_temp_copies.files | map(attribute='path') }}"
    recurse: true
    hidden: true
    age: -1d
  register: replicad_temp_recent
  when: replicad_temp_copies.files != []

- name: Remove old copies
  ansible.builtin.file:
    path: "{{ replicad_temp_copy.path }}"
    state: absent
  when: replicad_temp_recent.files | selectattr('path', 'contains', replicad_temp_copy.path ~ '/') | list == []
  loop: "{{ replicad_temp_copies.files }}"
  loop_control:
    loop_var: replicad_temp_copy
    label: "{{ replicad_temp_copy.path }}"
