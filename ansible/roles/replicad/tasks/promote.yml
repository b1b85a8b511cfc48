---
- name: Promote the best survivor
  replicad.cluster.node:
    name: "{{ replicad_node }}"
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    state: promoted
    accept_data_loss: "{{ not replicad_preflight.recovery.has_majority and replicad_accept_data_loss == replicad_cluster }}"
    ready_timeout: "{{ replicad_ready_timeout }}"
    sync_timeout: "{{ replicad_sync_timeout }}"
