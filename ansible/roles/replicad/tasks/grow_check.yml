---
- name: Read the cluster status
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    wait_for: voters
    timeout: "{{ replicad_majority_timeout }}"
  register: replicad_status

- name: Check that the cluster is ready for another node
  ansible.builtin.assert:
    that: replicad_problems == []
    quiet: true
    fail_msg: "{{ replicad_problems | join('\n') }}"
  vars:
    replicad_problems: >-
      {{ replicad_status | replicad.cluster.growth_problems(
           hostvars[_replicad_growth.new_host].replicad_node | default(_replicad_growth.new_host),
           anyway=replicad_roll_anyway | bool) }}
