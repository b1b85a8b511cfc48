---
# Wait until this node leads or has caught up with the master. If the cluster had no master before this node's start, it
# may need the next nodes to elect one, so the playbook continues without.
- name: Read the size of the master's log
  ansible.builtin.include_tasks: "{{ 'wait_master' if replicad_was_led | default(false) else 'status' }}.yml"
  vars:
    replicad_status_retries: 30 # the first node of a new cluster may be slow to answer

- name: Wait until the node has the master's records
  replicad.cluster.cli:
    arguments: [status]
    addresses: "{{ replicad_peers | map(attribute='address') }}"
    ca: "{{ replicad_ca_file }}"
    token: "{{ replicad_operator_token }}"
    read_only: true
  register: replicad_level
  until: replicad_level.objects | replicad.cluster.is_level(replicad_node, replicad_votes.size)
  retries: "{{ replicad_level_timeout }}"
  delay: 1
  when:
    - replicad_votes.master not in ['', replicad_node]
    - not replicad_status | replicad.cluster.is_level(replicad_node, replicad_votes.size)
