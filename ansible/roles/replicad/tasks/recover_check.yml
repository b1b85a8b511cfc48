---
# Requires preflight.yml and inspect_archive.yml.
- name: Check the plan
  run_once: true
  vars:
    _replicad_plan: "{{ replicad_preflight.recovery }}"
    _replicad_ends: >-
      {{ dict(_replicad_plan.survivors | zip(_replicad_plan.survivors | map('extract', hostvars, ['replicad_host', 'log_end']))) }}
    _replicad_problems: >-
      {{ _replicad_plan | replicad.cluster.recovery_problems(_replicad_ends, replicad_status.nodes,
           archives=_replicad_archives, consent=replicad_accept_data_loss, cluster=replicad_cluster)
         + ([] if _replicad_plan.has_majority or replicad_ignore_backups | bool
            else _replicad_ends[_replicad_plan.best] | replicad.cluster.backup_problems(_replicad_plan.best, replicad_fleet_dir)) }}
  block:
    - name: Ask the survivors for the status of all nodes
      replicad.cluster.cluster_info:
        addresses: "{{ replicad_peers | selectattr('host', 'in', _replicad_plan.survivors) | map(attribute='address') }}"
        token: "{{ replicad_operator_token }}"
      delegate_to: "{{ _replicad_plan.best }}"
      register: replicad_status

    - name: Check that no records would be abandoned
      ansible.builtin.assert:
        that: _replicad_problems == []
        fail_msg: "Nothing was changed. {{ _replicad_problems | join('\n') }}"
        success_msg: >-
          {{ 'A majority of the voters has every committed record' if _replicad_plan.has_majority
             else 'Continuing with the log of ' ~ _replicad_plan.best }}. Make sure that the lost hosts stay off

    - name: Remember the time of the last surviving record
      ansible.builtin.set_fact:
        _replicad_newest_ms: "{{ _replicad_ends[_replicad_plan.best].newest_ms | default(0) }}"
