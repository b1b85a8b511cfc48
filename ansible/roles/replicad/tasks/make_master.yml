---
# Make this node the master.
- name: Wait for a master
  ansible.builtin.include_tasks: wait_for_master.yml

- name: Switch over to this node
  when: replicad_current_master.node != replicad_node
  block:
    - name: Ask the current master to switch over
      replicad.cluster.cli:
        arguments: [switchover, --to, "{{ replicad_node }}", --timeout, 30s]
        addresses: "{{ replicad_peers | map(attribute='address') }}"
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
      register: replicad_switchover_result
      until: replicad_switchover_result is succeeded
      retries: "{{ replicad_sync_timeout }}" # it may have to catch up first
      delay: 1
  rescue:
    - name: Report why the switchover failed
      ansible.builtin.include_tasks: fail_with_firewall_hint.yml
      vars:
        replicad_failure_message: "{{ replicad_node }} cannot become the master. {{ replicad_switchover_result.msg | default('') }}"
