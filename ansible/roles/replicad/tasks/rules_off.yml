---
- name: Stop and disable the rules timer
  ansible.builtin.systemd_service:
    name: replicad-rules.timer
    state: stopped
    enabled: false
  register: _replicad_rules_timer
  failed_when: _replicad_rules_timer is failed and 'Could not find the requested service' not in _replicad_rules_timer.msg

- name: Delete the rules, their URLs and their token
  ansible.builtin.file:
    path: /etc/replicad-rules
    state: absent
