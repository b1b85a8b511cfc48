---
- name: Compute the checksum of the backup
  ansible.builtin.stat:
    path: "{{ _replicad_restore_path }}"
    checksum_algorithm: sha256
  register: replicad_restore_file
  run_once: true
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
