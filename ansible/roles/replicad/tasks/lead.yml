---
# Make this node the master.
- name: Wait for a master
  ansible.builtin.include_tasks: wait_master.yml

- name: Switch over to this node
  when: replicad_votes.master != replicad_node
  block:
    - name: Ask the leading node to switch over
      replicad.cluster.cli:
        arguments: [switchover, --to, "{{ replicad_node }}", --timeout, 30s]
        addresses: "{{ replicad_peers | map(attribute='address') }}"
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
      register: replicad_lead
      until: replicad_lead is succeeded
      retries: "{{ replicad_level_timeout }}" # it may have to catch up first
      delay: 1
  rescue:
    - name: Report why the switchover failed
      ansible.builtin.include_tasks: wait_failed.yml
      vars:
        replicad_wait_failed: "{{ replicad_node }} cannot become the master. {{ replicad_lead.msg | default('') }}"
