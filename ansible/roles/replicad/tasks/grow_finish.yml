---
- name: Record that the node has been added
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: joined
