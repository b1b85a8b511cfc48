---
# If this node is the master, switch over before it restarts, so that posts wait only for the switchover. The daemon does
# that by itself only with automatic failover. If it fails, the master restarts without it. Requires a current status.
- name: Store whether the cluster has a master
  ansible.builtin.set_fact:
    replicad_had_master: "{{ replicad_has_master }}"

- name: Switch over to the voter that the master chooses
  replicad.cluster.cli:
    arguments: [switchover, --timeout, 10s]
    addresses: ["{{ replicad_own_address }}"]
    ca: "{{ replicad_ca_file }}"
    token: "{{ replicad_operator_token }}"
  failed_when: false
  when: replicad_this_node.successor | default('', true) != ''
