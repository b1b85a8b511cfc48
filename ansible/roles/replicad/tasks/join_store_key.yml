---
# Store the public key and the stage "joining" in one write, so that no configuration can give the node a vote too
# early.
- name: Store the public key of a node that is in the cluster
  ansible.builtin.include_tasks: keys_store.yml
  when: replicad_node in replicad_running_nodes

- name: Store the public key of a joining node
  ansible.builtin.include_tasks: node_file.yml
  when: replicad_node not in replicad_running_nodes
  vars:
    replicad_node_record: >-
      {{ replicad_node_info | replicad.cluster.joining_record(replicad_public_key.stdout) }}
