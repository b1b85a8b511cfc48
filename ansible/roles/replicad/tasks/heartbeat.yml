---
- name: Set up or remove the heartbeat timer
  ansible.builtin.include_tasks: heartbeat_{{ 'on' if _replicad_sends_heartbeats else 'off' }}.yml
  when: _replicad_sends_heartbeats or replicad_host.has_heartbeat
