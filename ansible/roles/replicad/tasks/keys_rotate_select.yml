---
# The nodes whose key is being replaced are marked in the fleet directory, so that the next run can finish an
# interrupted one.
- name: Check the name of the node
  ansible.builtin.assert:
    that: node is not defined or node in replicad_peers | map(attribute='name')
    quiet: true
    fail_msg: >-
      Nothing was changed: there is no node {{ node | default('') }}. Set node to one of
      {{ replicad_peers | map(attribute='name') | join(', ') }}, or leave it out to rotate all keys

- name: Look for an interrupted rotation
  ansible.builtin.set_fact:
    replicad_rotating: "{{ replicad_peers | selectattr('rotating') | map(attribute='name') }}"

- name: Report the interrupted rotation
  ansible.builtin.debug:
    msg: >-
      finishing the interrupted rotation of {{ replicad_rotating | join(', ') }}. To rotate other keys, run
      replicad.cluster.rotate_keys again
  when: replicad_rotating != []
  run_once: true

- name: Mark the key for replacement
  ansible.builtin.include_tasks: node_file.yml
  when:
    - replicad_rotating == []
    - node is not defined or node == replicad_node
  vars:
    replicad_node_record: "{{ replicad_node_info | combine({'rotating': true}) }}"

- name: Store whether the node will be restarted
  ansible.builtin.set_fact:
    replicad_restart_needed: "{{ (replicad_node_info.rotating | default(false)) or ansible_check_mode }}"
    replicad_in_this_run: true
