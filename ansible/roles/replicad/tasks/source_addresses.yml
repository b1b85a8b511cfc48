---
# Find the addresses from which this node calls the others; they may differ from the inventory's. They are stored in the
# fleet directory because the other nodes' firewalls need them even while this host is down.
- name: Find the source addresses
  replicad.cluster.addresses:
    nodes: "{{ replicad_peers | rejectattr('name', 'eq', replicad_node) | map(attribute='mutual_address') }}"
  register: replicad_source_lookup

- name: Store the source addresses
  ansible.builtin.include_tasks: node_file.yml
  when:
    - replicad_node_info != {}
    - replicad_node_info.source_addresses | default([]) != replicad_source_lookup.sources
  vars:
    replicad_node_record: "{{ replicad_node_info | combine({'source_addresses': replicad_source_lookup.sources}) }}"
