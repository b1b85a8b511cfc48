---
- name: Stop the node and empty its data directory
  ansible.builtin.command:
    argv: [sh, -ec, systemctl stop replicad; find /var/lib/replicad -mindepth 1 -delete]
  changed_when: true
