---
- name: Stop the firewall unit
  ansible.builtin.systemd_service:
    name: replicad-firewall.service
    enabled: false
    state: stopped
  register: replicad_firewall_stopped
  # The unit may already be gone, because a playbook can configure a node twice.
  failed_when: replicad_firewall_stopped is failed and 'Could not find' not in replicad_firewall_stopped.msg

- name: Remove the firewall files
  ansible.builtin.file:
    path: "{{ replicad_firewall_file }}"
    state: absent
  loop:
    - /etc/replicad/firewall.nft
    - /etc/systemd/system/replicad-firewall.service
  loop_control:
    loop_var: replicad_firewall_file

- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true
