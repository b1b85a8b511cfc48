---
# Start a local client that posts until load_stop.yml stops it. It is configured by the load_* variables in
# shared/inventory/lab.yml.
- name: Remove the results of an earlier client
  ansible.builtin.file:
    path: "{{ load_dir }}"
    state: absent
  delegate_to: localhost
  run_once: true

- name: Start a client that posts
  ansible.builtin.command:
    argv: "{{ load_program + ['post'] + load_arguments }}"
    chdir: "{{ lab_project }}"
  async: 4000
  poll: 0
  delegate_to: localhost
  run_once: true
  changed_when: true
  register: load_job

- name: Wait for the first acknowledged post
  ansible.builtin.wait_for:
    path: "{{ load_dir }}/acknowledged"
    search_regex: .
    timeout: 30
  delegate_to: localhost
  run_once: true
