---
- name: Report the firewall in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: would allow only the nodes to connect to port {{ replicad_mutual_port }}
  when: replicad_lacks_packages and replicad_firewall | bool

- name: Set up the firewall
  ansible.builtin.include_tasks: firewall_on.yml
  when: replicad_firewall | bool and not replicad_lacks_packages

- name: Remove the firewall
  ansible.builtin.include_tasks: firewall_off.yml
  when: not replicad_firewall | bool
