---
- name: Check the files
  ansible.builtin.import_tasks: restore_files.yml

- name: Check the confirmation
  ansible.builtin.assert:
    that: replicad_restore_confirm == replicad_cluster
    quiet: true
    fail_msg: >-
      Nothing was changed: the confirmation is {{ replicad_restore_confirm | default('empty', true) }}, not the
      cluster's name. Run again with -e replicad_restore_confirm={{ replicad_cluster }}
