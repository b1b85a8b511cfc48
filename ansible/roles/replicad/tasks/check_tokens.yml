---
# tokens.yml must have run on the nodes, either in this play or in an earlier one.
- name: Check that all nodes were updated
  ansible.builtin.assert:
    that: replicad_missed == []
    success_msg: "{{ 'No node was changed in check mode' if ansible_check_mode else 'Tokens are up to date on all nodes' }}"
    fail_msg: |
      The following nodes were not updated. They still accept revoked tokens and reject new ones:
      {% for line in replicad_missed %}
      {{ line }}
      {% endfor %}
      All other nodes are up to date. Run this playbook again before you rely on the change.
  run_once: true
  vars:
    replicad_results: "{{ groups['replicad'] | map('extract', hostvars) | map(attribute='replicad_tokens_result', default={}) }}"
    replicad_missed: >-
      {{ replicad_peers | replicad.cluster.token_problems(dict(groups['replicad'] | zip(replicad_results)),
           replicad_preflight.unlisted_nodes | default([])) }}
