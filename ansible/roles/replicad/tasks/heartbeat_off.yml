---
- name: Stop and disable the heartbeat timer
  ansible.builtin.systemd_service:
    name: replicad-heartbeat.timer
    state: stopped
    enabled: false
  register: _replicad_heartbeat_timer
  failed_when: _replicad_heartbeat_timer is failed and 'Could not find the requested service' not in _replicad_heartbeat_timer.msg

- name: Delete the heartbeat's URL and token
  ansible.builtin.file:
    path: /etc/replicad-heartbeat
    state: absent
