---
- name: Record that the recovery is complete
  replicad.cluster.fleet_cluster:
    directory: "{{ replicad_fleet_dir }}"
    recovered: true
  run_once: true

- name: Remove the restore marker
  ansible.builtin.file:
    path: "{{ _replicad_restore_marker }}"
    state: absent

- name: Delete the backup that was made from the archive, because no erasure would reach it
  ansible.builtin.file:
    path: "{{ _replicad_restore_path }}"
    state: absent
  when: backup is not defined
  run_once: true
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
