---
- name: Write the configuration
  ansible.builtin.include_tasks: config.yml

- name: Update the firewall for the configured nodes
  ansible.builtin.include_tasks: firewall.yml

- name: Reload the configuration
  replicad.cluster.reload:
    files:
      - "{{ replicad_config_file }}"
      - "{{ replicad_tokens_file }}"
  register: replicad_roll_reload
  changed_when: replicad_roll_reload.applied > 0

- name: Store whether the node must be restarted
  ansible.builtin.set_fact:
    replicad_restart_needed: "{{ replicad_roll_reload.restart }}"
