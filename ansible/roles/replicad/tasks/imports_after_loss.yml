---
# The time is kept in the fleet directory, so that it also applies to an import that later moves or loses its state.
- name: Record the time of the loss for the imports
  ansible.builtin.copy:
    dest: "{{ item }}"
    content: "{{ now(utc=true, fmt='%Y-%m-%dT%H:%M:%SZ') }}\n"
    mode: "0644"
  loop: "{{ groups | replicad.cluster.restore_time_files(hostvars, replicad_fleet_dir) }}"
  when: _replicad_has_new_history
  run_once: true
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
