---
# Fail if replicad-cli from an interrupted run is still filling the data directory, or has done so since inspect.yml.
- name: Check for an earlier restore
  ansible.builtin.command:
    argv:
      - sh
      - -c
      - test ! -e "$0/lock" || flock --nonblock "$0/lock" {{ 'true' if _replicad_may_have_log is defined else 'test ! -e "$0/log.db"' }}
      - "{{ replicad_data_dir }}"
  register: replicad_restore_earlier
  changed_when: false
  failed_when: false

- name: Check that no earlier restore is still running
  ansible.builtin.assert:
    that: replicad_restore_earlier.rc == 0
    quiet: true
    fail_msg: >-
      An earlier restore or seed is still running on {{ inventory_hostname }}, or has just finished. Wait until replicad-cli
      has exited, then run the playbook again
