---
# A node's source addresses may differ from its inventory address. They are stored in the fleet directory because the
# other nodes' firewalls need them even while this host is down.
- name: Find the source addresses
  replicad.cluster.addresses:
    nodes: "{{ replicad_peers | rejectattr('name', 'eq', replicad_node) | map(attribute='mutual_address') }}"
  register: replicad_source_lookup

- name: Record the source addresses
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: sources
    value: "{{ replicad_source_lookup.sources }}"
