---
# Requires wait_in_sync.yml, which has waited for the node if it found a master.
- name: Check that the new node reaches the master
  ansible.builtin.assert:
    that: ansible_check_mode or replicad_current_master != {}
    quiet: true
    fail_msg: >-
      {{ replicad_node }} reaches no master at
      {{ replicad_peers | rejectattr('name', 'eq', replicad_node) | map(attribute='address') | join(', ') }}, so it gets
      no vote yet. The cluster continues without it. Repair the connection and run the same playbook again

- name: Record the vote
  ansible.builtin.include_tasks: node_file.yml
  when: replicad_node_info.stage | default('') == 'joining'
  vars:
    replicad_node_record: "{{ replicad_node_info | dict2items | rejectattr('key', 'eq', 'stage') | items2dict }}"
