---
# Cut power to lab_host.
- name: Cut power to {{ lab_host }}
  ansible.builtin.command:
    argv: "{{ lab_ctl + ['power-off', lab_dir, lab_host] }}"
    chdir: "{{ lab_project }}"
  delegate_to: localhost
  changed_when: true
