---
# Show the result, the cluster's health, how to connect and what is left to do. Earlier tasks may set these facts on any
# host: _replicad_result (a text), _replicad_warnings and _replicad_failures (lists). The playbook may set:
#
#   _replicad_next_steps         a list of things that the operator must do
#   _replicad_auditor_step       what the auditor hosts need; see templates/summary.j2
#   _replicad_lists_safeguards   whether to list the missing safeguards
#   _replicad_is_gone            whether the cluster has been removed
- name: Summarize the run
  run_once: true
  vars:
    _replicad_all_hosts: "{{ groups['all'] | map('extract', hostvars) }}"
    _replicad_all_failures: "{{ _replicad_all_hosts | map(attribute='_replicad_failures', default=[]) | flatten | unique }}"
    _replicad_shows_cluster: >-
      {{ 'replicad_reachable' in group_names and not _replicad_is_gone | default(false)
         and replicad_operator_token_file is exists and (replicad_fleet_dir ~ '/ca.crt') is exists }}
  block:
    - name: Read the cluster's health
      replicad.cluster.cluster_info:
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
      register: _replicad_health
      failed_when: false # the summary says so
      ignore_unreachable: true
      when: _replicad_shows_cluster

    - name: Summary
      ansible.builtin.debug:
        msg: "{{ lookup('ansible.builtin.template', 'summary.j2') | default('', true) | trim }}"

    - name: Check that everything was updated
      ansible.builtin.fail:
        msg: |-
          {% for failure in _replicad_all_failures %}
          {{ failure }}
          {% endfor %}
          This does not affect the nodes. Fix the problem, then run the same playbook again
      when: _replicad_all_failures != []
