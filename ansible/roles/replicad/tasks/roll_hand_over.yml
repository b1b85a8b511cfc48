---
# If this node is the master, switch over before it restarts, so that posts wait only for the switchover. The daemon does
# that by itself only with automatic failover, and not in release 0.2. If it fails, the master restarts without it.
# Requires a current replicad_status.
- name: Store whether the cluster has a master
  ansible.builtin.set_fact:
    replicad_was_led: "{{ replicad_votes.led }}"

- name: Switch over to another voter
  replicad.cluster.cli:
    arguments: [switchover, --to, "{{ replicad_successor }}", --timeout, 10s]
    addresses: ["{{ replicad_own_address }}"]
    ca: "{{ replicad_ca_file }}"
    token: "{{ replicad_operator_token }}"
  failed_when: false
  when: replicad_votes.master == replicad_node and replicad_successor != ''
  vars:
    replicad_successor: "{{ replicad_votes | replicad.cluster.successor(replicad_peers) }}"
