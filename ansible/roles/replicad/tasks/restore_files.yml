---
- name: Check that the backup exists
  ansible.builtin.assert:
    that: backup is not defined or _replicad_restore_path is file
    quiet: true
    fail_msg: >-
      Nothing was changed: there is no file {{ _replicad_restore_path }}.
      Pass a backup file on the controller with -e backup={{ replicad_backup_dir }}/FILE, or omit it to use the archive

- name: Check that the policy exists
  ansible.builtin.assert:
    that: _replicad_restore_evidence.policy is file
    quiet: true
    fail_msg: >-
      Nothing was changed: there is no file {{ _replicad_restore_evidence.policy }}. Pass the saved output of
      replicad-cli policy with -e replicad_restore_policy=FILE
  when: "'policy' in _replicad_restore_evidence"
