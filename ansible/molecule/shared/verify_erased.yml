---
- name: Check that every node has finished one erasure order, which covers the card number 4111000011110000
  hosts: replicad
  gather_facts: false
  any_errors_fatal: true
  module_defaults:
    replicad.cluster.cli:
      addresses: [localhost:50052]
      token: "{{ lab_token }}"
      read_only: true
  tasks:
    - name: Wait until all nodes have finished and trust the order
      replicad.cluster.cli:
        arguments: [status]
        success_codes: "{{ range(13) | list }}"
      register: erased_status
      until:
        - erased_status.objects | map(attribute='erasures_finished') | unique == [1]
        - erased_status.objects | map(attribute='problems') | flatten | select('match', 'erasure') == []
      retries: 45
      delay: 2

    - name: Read this node's records
      replicad.cluster.cli:
        arguments: [list]
      register: erased_records
      failed_when: >-
        '4111000011110000' in erased_records.objects | to_json
        or erased_records.objects | selectattr('erased', 'defined') | selectattr('erased') | length != 1
