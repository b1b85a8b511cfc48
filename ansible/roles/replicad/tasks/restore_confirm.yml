---
- name: Check that the backup exists
  ansible.builtin.assert:
    that: backup is defined and replicad_restore_path is file
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ 'there is no file ' ~ replicad_restore_path if backup is defined else 'no backup was specified' }}.
      Pass a backup file on the controller with -e backup={{ replicad_backup_dir }}/FILE

- name: Check that the policy exists
  ansible.builtin.assert:
    that: replicad_restore_evidence.policy is file
    quiet: true
    fail_msg: >-
      Nothing was changed: there is no file {{ replicad_restore_evidence.policy }}. Pass the saved output of
      replicad-cli policy with -e replicad_restore_policy=FILE
  when: "'policy' in replicad_restore_evidence"

- name: Check the confirmation
  ansible.builtin.assert:
    that: replicad_restore_confirm == replicad_cluster
    quiet: true
    fail_msg: >-
      Nothing was changed: the confirmation is {{ replicad_restore_confirm | default('empty', true) }}, not the
      cluster's name. Run again with -e replicad_restore_confirm={{ replicad_cluster }}
