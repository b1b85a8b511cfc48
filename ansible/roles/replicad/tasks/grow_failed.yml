---
- name: Find out which voters the cluster is left with
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
  register: _replicad_left_with
  failed_when: false
  ignore_unreachable: true

- name: Stop adding nodes
  ansible.builtin.fail:
    msg: >-
      Adding {{ _replicad_growth.new_host }} has not finished.
      {% if _replicad_voter_count | int == 2 %}THE CLUSTER IS LEFT WITH TWO VOTERS, so it stops if either of them fails.
      {% endif %}Run the same playbook again to continue
  run_once: true
  vars:
    _replicad_voter_count: >-
      {{ ansible_play_hosts | map('extract', hostvars, '_replicad_left_with') | map(attribute='nodes', default=[]) | select
         | first | default(replicad_peers) | selectattr('voter') | length }}
