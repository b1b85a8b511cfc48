---
# Requires tokens.yml on the nodes, in this play or an earlier one.
- name: Check that no node was missed
  ansible.builtin.assert:
    that: replicad_missed == []
    success_msg: "{{ 'No node was changed in check mode' if ansible_check_mode else 'All nodes have the tokens' }}"
    fail_msg: |
      These nodes were missed. They still accept revoked tokens, and refuse new ones:
      {% for line in replicad_missed %}
      {{ line }}
      {% endfor %}
      Any other node has the tokens. Run this playbook again before you rely on the change.
  run_once: true
  vars:
    replicad_results: "{{ groups['replicad'] | map('extract', hostvars) | map(attribute='replicad_tokens_result', default={}) }}"
    replicad_missed: >-
      {{ replicad_peers | replicad.cluster.token_problems(dict(groups['replicad'] | zip(replicad_results)),
           replicad_preflight.unlisted_nodes | default([])) }}
