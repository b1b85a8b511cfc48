---
- name: Report the message in check mode
  ansible.builtin.debug:
    msg: would post a message with w={{ replicad_master_concern }} and list it on each node
  when: ansible_check_mode

- name: Post a message and list it on the nodes
  when: not ansible_check_mode
  block:
    # The id depends only on what is deployed, so a second run adds no record.
    # It sorts before generated ids, which therefore need no duplicate check on disk (replicad/core/recent_ids.py).
    - name: Post the message
      replicad.cluster.cli:
        arguments:
          - post
          - --id
          - 0-deploy-{{ replicad_master_text | hash('sha256') | truncate(16, true, '') }}
          - --write-concern
          - "{{ replicad_master_concern }}"
          - --timeout
          - 30s
          - "{{ replicad_master_text }}"
        addresses: "{{ replicad_peers | map(attribute='address') }}"
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
      register: replicad_master_post
      changed_when: not replicad_master_post.objects[0].duplicate

    - name: List the message on every node
      replicad.cluster.cli:
        arguments: [list, --from, "{{ replicad_master_offset }}", --min-offset, "{{ replicad_master_offset }}", --limit, "1"]
        addresses: ["{{ replicad_master_peer.address }}"]
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
        read_only: true
      loop: "{{ replicad_master_deployed }}"
      loop_control:
        loop_var: replicad_master_peer
        label: "{{ replicad_master_peer.name }}"
      register: replicad_master_list
      changed_when: false
      failed_when: replicad_master_list.objects | default([]) | map(attribute='text', default='') != [replicad_master_text]
      vars:
        replicad_master_offset: "{{ replicad_master_post.objects[0].offset }}"

    - name: Show the result
      ansible.builtin.debug:
        msg: >-
          the message at offset {{ replicad_master_post.objects[0].offset }} is on
          {{ replicad_master_deployed | map(attribute='name') | join(', ') }}
  rescue:
    - name: Report why the message is missing
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: fail_with_firewall_hint
      vars:
        replicad_failure_message: >-
          The test message is not on all nodes. {{ ansible_failed_result.results | default([ansible_failed_result]) |
          selectattr('msg', 'defined') | map(attribute='msg') | join('; ') }}
