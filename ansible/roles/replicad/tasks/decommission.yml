---
# Remove the node from this host. With replicad_decommission_purge, also delete its log, keys and configuration.
- name: Check the purge confirmation
  ansible.builtin.assert:
    that: replicad_decommission_purge in ['', replicad_cluster]
    quiet: true
    fail_msg: >-
      Nothing was changed: replicad_decommission_purge is {{ replicad_decommission_purge }}. To delete logs and keys,
      set it to the cluster's name, {{ replicad_cluster }}

- name: Stop and disable the node
  ansible.builtin.systemd_service:
    name: replicad.service
    state: stopped
    enabled: false
  when: replicad_host.has_unit

- name: Remove the heartbeat timer
  ansible.builtin.include_tasks: heartbeat_off.yml
  when: replicad_host.has_heartbeat

- name: Remove the rules timer
  ansible.builtin.include_tasks: rules_off.yml
  when: replicad_host.has_rules

- name: Remove the firewall rules
  ansible.builtin.include_tasks: firewall_off.yml
  when: replicad_host.has_firewall

- name: Remove the packages
  replicad.cluster.packages:
    names: [replicad, replicad-cli, replicad-gateway]
    state: "{{ 'purged' if replicad_decommission_purge else 'absent' }}"

- name: Remove the package source and the drop-in
  ansible.builtin.file:
    path: "{{ replicad_leave_file }}"
    state: absent
  loop:
    - /etc/apt/sources.list.d/replicad.sources
    - /etc/apt/keyrings/replicad.asc
    - /etc/systemd/system/replicad.service.d/ansible-data-dir.conf
  loop_control:
    loop_var: replicad_leave_file

# The directory itself cannot be removed if it is a mount point.
- name: Delete the log
  ansible.builtin.command:
    argv: [sh, -ec, 'find "$1/" -mindepth 1 -delete; rmdir "$1" || true', sh, "{{ replicad_data_dir }}"]
    removes: "{{ replicad_data_dir }}"
  when: replicad_decommission_purge | length > 0

- name: Delete the keys and the configuration
  ansible.builtin.file:
    path: "{{ replicad_purge_path }}"
    state: absent
  loop:
    - /etc/replicad
    - "{{ _replicad_config_file }}"
  loop_control:
    loop_var: replicad_purge_path
  when: replicad_decommission_purge | length > 0

- name: Remember what is left on the host
  ansible.builtin.set_fact:
    _replicad_result: >-
      {{ replicad_node }} has been removed. Its host still has the log in {{ replicad_data_dir }}, the keys and tokens in
      /etc/replicad, and {{ _replicad_config_file }}. To delete them, run replicad.cluster.decommission
      {% if ansible_limit is defined %}--limit {{ ansible_limit | quote }} {% endif %}-e replicad_decommission_purge={{ replicad_cluster }}
  when: replicad_decommission_purge | length == 0
