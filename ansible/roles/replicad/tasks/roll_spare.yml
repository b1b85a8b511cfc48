---
- name: Read the status of the cluster
  ansible.builtin.include_tasks: status.yml

- name: Wait if the other nodes are not ready
  when: >-
    not replicad_status | replicad.cluster.votes(replicad_votes.size)
    | replicad.cluster.can_spare(replicad_node, replicad_roll_anyway | bool)
  block:
    - name: Store the deadline
      ansible.builtin.set_fact:
        replicad_roll_deadline: "{{ now().timestamp() + replicad_spare_timeout | int }}" # a call may take seconds

    - name: Wait until a majority of the other nodes has caught up
      replicad.cluster.cli:
        arguments: [status]
        addresses: "{{ replicad_peers | map(attribute='address') }}"
        ca: "{{ replicad_ca_file }}"
        token: "{{ replicad_operator_token }}"
        read_only: true
      register: replicad_roll_status
      until: >-
        replicad_roll_status.objects | default([]) | replicad.cluster.votes(replicad_votes.size)
        | replicad.cluster.can_spare(replicad_node, replicad_roll_anyway | bool)
        or now().timestamp() > replicad_roll_deadline | float
      retries: "{{ replicad_spare_timeout }}"
      delay: 1
      failed_when: false

    - name: Store the status
      ansible.builtin.set_fact:
        replicad_status: "{{ replicad_roll_status.objects | default([]) }}"

- name: Check that the cluster keeps a majority without this node
  ansible.builtin.assert:
    that: replicad_votes | replicad.cluster.can_spare(replicad_node) or replicad_roll_anyway | bool
    quiet: true
    fail_msg: >-
      {{ replicad_node }} cannot be restarted now: the cluster needs {{ replicad_votes.quorum }} of its
      {{ replicad_votes.voters | length }} voters, but {{ replicad_votes.bad }}. Repair that node first. If posts may
      wait, add -e replicad_roll_anyway=true
