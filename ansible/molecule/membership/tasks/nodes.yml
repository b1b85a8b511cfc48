---
# Check the master's node list against `nodes`, which maps each node name to whether it is a voter.
- name: Read the status from the master
  replicad.cluster.cli:
    arguments: [status]
    addresses: "{{ nodes | map('extract', hostvars, 'ansible_host') | product([50052]) | map('join', ':') }}"
    ca: /etc/replicad/ca.crt
    token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
    read_only: true
  register: nodes_status
  delegate_to: log-1
  run_once: true

- name: Check the nodes and their voter status
  ansible.builtin.assert:
    that: nodes_found == nodes
    fail_msg: "{{ nodes_found | to_json }}"
    quiet: true
  vars:
    nodes_found: "{{ nodes_status.objects | items2dict(key_name='node', value_name='voter') }}"
  run_once: true
