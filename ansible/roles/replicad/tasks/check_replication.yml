---
# Hosts excluded with --limit may be down, so only the hosts in the play are required to have the message.
- name: Check replication and diagnose any failure
  run_once: true
  block:
    - name: Post a message and read it back from every node
      replicad.cluster.check_replication:
        text: "{{ replicad_test_message | default(replicad_deployed) }}"
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        nodes: "{{ replicad_peers | selectattr('host', 'in', ansible_play_hosts) | items2dict('name', 'address') }}"
      vars:
        replicad_deployed: >-
          deployed by Ansible: cluster {{ replicad_cluster }}, replicad {{ replicad_host.versions.replicad | default('') }},
          nodes {{ replicad_peers | map(attribute='name') | join(', ') }}
      register: replicad_replicated

    - name: Remember the result
      ansible.builtin.set_fact:
        _replicad_result: "Replication test: {{ replicad_replicated.summary }}"
  rescue:
    - name: Explain the failure
      ansible.builtin.include_tasks: fail.yml
