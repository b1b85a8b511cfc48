---
# Stop the client started by load_start.yml. Check that no post failed and that every acknowledged post appears exactly
# once in every node's log.
- name: Tell the client to stop
  ansible.builtin.file:
    path: "{{ load_dir }}/enough"
    state: touch
    mode: "0644"
  delegate_to: localhost
  run_once: true

- name: Check that no post failed
  ansible.builtin.async_status:
    jid: "{{ load_job.ansible_job_id }}"
  register: load_end
  until: load_end is finished
  retries: 200
  delay: 1
  delegate_to: localhost
  run_once: true

- name: Remove the job's status file
  ansible.builtin.async_status:
    jid: "{{ load_job.ansible_job_id }}"
    mode: cleanup
  delegate_to: localhost
  run_once: true

- name: Check that every acknowledged post is in every log exactly once
  ansible.builtin.command:
    argv: "{{ load_program + ['check'] + load_arguments }}"
    chdir: "{{ lab_project }}"
  changed_when: false
  delegate_to: localhost
  run_once: true
  register: load_check

- name: Show the result
  ansible.builtin.debug:
    msg: "{{ load_check.stdout }}"
  run_once: true
