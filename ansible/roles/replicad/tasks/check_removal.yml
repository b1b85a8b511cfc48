---
# Additional checks before the host in `worker` is removed.
- name: Check that the hosts are reachable
  ansible.builtin.assert:
    that: replicad_problems == []
    quiet: true
    fail_msg: "Nothing was changed. {{ replicad_problems | join('\n') }}"
  run_once: true
  vars:
    replicad_problems: >-
      {{ groups | replicad.cluster.worker_problems(worker | default(''),
           reachable=groups['replicad_reachable'] | default([]), failover=replicad_failover) }}

- name: Read the cluster status
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    wait_for: voters
    timeout: "{{ replicad_majority_timeout }}"
  delegate_to: "{{ _replicad_leading_host }}"
  run_once: true
  register: replicad_status
  when: _replicad_running_nodes != []

- name: Check that the cluster is ready for the change
  ansible.builtin.assert:
    that: replicad_problems == []
    quiet: true
    fail_msg: "Nothing was changed. {{ replicad_problems | join('\n') }}"
  run_once: true
  vars:
    replicad_problems: >-
      {{ replicad_peers | replicad.cluster.removal_problems(_replicad_change_node,
           configured=_replicad_running_nodes, info=replicad_status) }}

# With only two voters, restarting either one unavoidably blocks posts.
- name: Allow restarts without a majority if there are at most two other voters
  ansible.builtin.set_fact:
    replicad_roll_anyway: true
  run_once: true
  when: replicad_status.nodes | selectattr('voter') | rejectattr('node', 'eq', _replicad_change_node) | length <= 2
