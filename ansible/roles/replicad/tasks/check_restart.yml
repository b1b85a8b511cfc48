---
# Before changing anything, check that the first restart is safe. Requires replicad_restart_needed on every host in the
# play.
- name: Check that the first node can be restarted
  replicad.cluster.node:
    name: "{{ replicad_node }}"
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    state: restartable
    majority: required
    majority_timeout: "{{ replicad_majority_timeout }}"
  when: not replicad_roll_anyway | bool and replicad_roll_hosts[:1] == [inventory_hostname]
  vars:
    replicad_roll_hosts: >-
      {{ groups | replicad.cluster.rolling_order | select('in', ansible_play_hosts)
         | map('extract', hostvars) | selectattr('replicad_restart_needed') | map(attribute='inventory_hostname') }}
