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

- name: Write the rules, and load them now and at boot
  replicad.cluster.service:
    name: replicad-firewall.service
    reload: true
    files:
      - dest: /etc/replicad/firewall.nft
        content: "{{ lookup('ansible.builtin.template', 'firewall.nft.j2') }}"
        check: [nft, --check, --file]
      - dest: /etc/systemd/system/replicad-firewall.service
        content: "{{ lookup('ansible.builtin.file', 'replicad-firewall.service', rstrip=false) }}"
        restarts: true
  vars:
    replicad_firewall_nodes: >-
      {{ (replicad_firewall_found.addresses + (replicad_peers | map(attribute='source_addresses') | flatten)
          + replicad_node_networks) | unique | sort }}
