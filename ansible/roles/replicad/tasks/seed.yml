---
# Copy a peer's log and search index to this node, which is empty or has begun to catch up. The data does not pass through
# the controller. These tasks only decide whether that is worthwhile; `replicad-cli seed` checks that it is safe.
- name: Read the status of the peers
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
  register: replicad_seed_status

- name: Check how far the node has caught up by now
  replicad.cluster.host_info:
    data_dir: "{{ replicad_data_dir }}"
  register: _replicad_seed_target

- name: Check that no earlier run is still copying
  ansible.builtin.import_tasks: check_no_copy.yml
  vars:
    _replicad_may_have_log: true
  when: _replicad_seed_target.unit in ['inactive', 'failed']

- name: Choose the peer to copy from
  ansible.builtin.set_fact:
    replicad_seed_source: >-
      {{ {} if _replicad_seed_target.recovering_size is none else
         replicad_peers | replicad.cluster.seed_source(replicad_seed_status.nodes, replicad_seed,
           replicad_other_surveys.results | selectattr('error', 'defined') | map(attribute='replicad_other'),
           _replicad_seed_target.recovering_size) }}

- name: Check that a peer is available
  ansible.builtin.assert:
    that: replicad_seed_source != {}
    quiet: true
    fail_msg: >-
      {{ replicad_node }} cannot be seeded, because it reaches no peer that is in sync. Check with replicad.cluster.status,
      or set replicad_seed to auto
  when: replicad_seed == 'always' and not _replicad_seed_target.has_log

# Not a block, because Ansible evaluates delegate_to even for a task that it skips.
- name: Seed from the chosen peer
  ansible.builtin.include_tasks: seed_copy.yml
  when: replicad_seed_source != {}
