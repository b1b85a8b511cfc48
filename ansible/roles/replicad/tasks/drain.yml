---
# Prepare the node for a restart by a later task.
- name: Wait until the node can be restarted, and switch over if it is the master
  replicad.cluster.node:
    name: "{{ replicad_node }}"
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    state: drained
    majority: "{{ _replicad_majority }}"
    majority_timeout: "{{ replicad_majority_timeout }}"
  register: replicad_drained
  when: replicad_restart_needed
