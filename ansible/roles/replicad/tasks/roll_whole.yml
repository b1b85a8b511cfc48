---
# Requires replicad_roll_needed on each host of the play.
- name: Read the status of the cluster
  ansible.builtin.include_tasks: status.yml

- name: Check that a majority stays up during the restarts
  ansible.builtin.assert:
    that: replicad_roll_anyway | bool or replicad_votes | replicad.cluster.can_begin(replicad_roll_turns)
    quiet: true
    fail_msg: >-
      Nothing was changed: during a restart, fewer than {{ replicad_votes.quorum }} of the cluster's
      {{ replicad_votes.voters | length }} voters would be up ({{ replicad_votes.bad }}). Repair that
      node first. If posts may wait, add -e replicad_roll_anyway=true
  vars:
    replicad_roll_hosts: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('replicad_roll_needed', 'defined')
         | selectattr('replicad_roll_needed') | map(attribute='inventory_hostname') }}
    replicad_roll_turns: "{{ replicad_peers | selectattr('host', 'in', replicad_roll_hosts) | map(attribute='name') }}"
