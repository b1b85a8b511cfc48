---
- name: Start the node and diagnose any failure
  block:
    - name: Start, reload or restart the node, and wait until it is in sync
      replicad.cluster.node:
        name: "{{ replicad_node }}"
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        state: "{{ 'restarted' if replicad_restarts | default(false) else _replicad_start_state | default('started') }}"
        majority: "{{ _replicad_majority if replicad_is_rolling | default(false) else _replicad_deploy_majority }}"
        small_growth: "{{ replicad_peers | replicad.cluster.is_small_growth }}"
        had_master: "{{ replicad_needs_master | default(false) or replicad_drained.had_master | default(false) }}"
        new_cluster: "{{ replicad_peers | map(attribute='name') if replicad_begins_log | default(false) else [] }}"
        lead: "{{ replicad_leads | default(replicad_role == 'master' and replicad_failover == 'manual') }}"
        majority_timeout: "{{ replicad_majority_timeout }}"
        ready_timeout: "{{ replicad_ready_timeout }}"
        sync_timeout: "{{ replicad_sync_timeout }}"
      register: replicad_started
  rescue:
    - name: Explain the failure
      ansible.builtin.include_tasks: fail.yml
