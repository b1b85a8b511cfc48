---
- name: Reload Prometheus
  ansible.builtin.systemd_service:
    name: "{{ replicad_prometheus_service }}"
    state: reloaded
  when: replicad_prometheus_service | length > 0
