---
# In check mode, report a change to a host that has no packages yet.
- name: Report the change in check mode
  ansible.builtin.debug:
    msg: "{{ replicad_check_mode_message }}"
  changed_when: true
