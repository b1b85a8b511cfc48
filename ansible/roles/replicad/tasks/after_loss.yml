---
- name: Wait until the cluster is healthy
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    wait_for: health
    timeout: 30
  run_once: true
  when: not ansible_check_mode
