---
- name: Read the cluster status
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
  run_once: true
  register: replicad_status
