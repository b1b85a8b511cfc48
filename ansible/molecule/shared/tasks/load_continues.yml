---
# Wait until the client started by load_start.yml receives more acknowledgments.
- name: Count the acknowledged posts
  ansible.builtin.command: wc -l {{ load_dir }}/acknowledged
  changed_when: false
  delegate_to: localhost
  run_once: true
  register: load_before

- name: Check that posts continue
  ansible.builtin.command: wc -l {{ load_dir }}/acknowledged
  changed_when: false
  delegate_to: localhost
  run_once: true
  register: load_now
  until: load_now.stdout.split() | first | int >= load_before.stdout.split() | first | int + 8
  retries: 120
  delay: 1
