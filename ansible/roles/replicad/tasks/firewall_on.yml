---
- name: Install nftables
  ansible.builtin.import_tasks: install_system.yml
  vars:
    replicad_system_packages: [nftables]

# Otherwise nftables would resolve the names when it loads the rules, which happens at boot before the network is up.
- name: Resolve the nodes' addresses
  replicad.cluster.addresses:
    nodes: "{{ replicad_peers | map(attribute='mutual_address') }}"
  register: replicad_firewall_found

- name: Write the rules
  ansible.builtin.template:
    src: firewall.nft.j2
    dest: /etc/replicad/firewall.nft
    owner: root
    group: root
    mode: "0644"
    validate: nft --check --file %s
  vars:
    replicad_firewall_nodes: >-
      {{ (replicad_firewall_found.addresses + (replicad_peers | map(attribute='source_addresses') | flatten)
          + replicad_node_networks) | unique | sort }}
  register: replicad_firewall_rules

- name: Write the unit that loads the rules
  ansible.builtin.copy:
    src: replicad-firewall.service
    dest: /etc/systemd/system/replicad-firewall.service
    owner: root
    group: root
    mode: "0644"
  register: replicad_firewall_unit

- name: Look for a restart that an interrupted run has missed
  replicad.cluster.service_info:
    name: replicad-firewall.service
    files: [/etc/systemd/system/replicad-firewall.service]
  register: _replicad_firewall_service

# Always reload: an interrupted run may have written rules without loading them.
- name: Load the rules now and at boot
  ansible.builtin.systemd_service:
    name: replicad-firewall.service
    enabled: true
    state: "{{ 'restarted' if replicad_firewall_unit is changed or _replicad_firewall_service.outdated else 'reloaded' }}"
    daemon_reload: true
  register: replicad_firewall_load
  changed_when: >-
    replicad_firewall_rules is changed or replicad_firewall_unit is changed
    or replicad_firewall_load.status.ActiveState != 'active'
  when: not (ansible_check_mode and replicad_firewall_unit is changed)
