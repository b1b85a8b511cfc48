---
# Wait until this node is the master or in sync. If the cluster had no master before this node's start, it may need the
# next nodes to elect one, so the playbook continues without.
- name: Wait for a master if there was one
  ansible.builtin.include_tasks: wait_for_master.yml
  when: replicad_had_master | default(false)

- name: Wait until a node answers
  ansible.builtin.include_tasks: status.yml
  when: not replicad_had_master | default(false)
  vars:
    replicad_status_until: "{{ replicad_nodes != [] }}"
    replicad_status_timeout: "{{ replicad_ready_timeout }}"

- name: Store whether the node has a master to catch up with
  ansible.builtin.set_fact:
    replicad_is_following: "{{ replicad_current_master.node | default(replicad_node) != replicad_node }}"

- name: Wait until the node is in sync
  ansible.builtin.include_tasks: status.yml
  when: replicad_is_following and not replicad_this_node.in_sync | default(false)
  vars:
    replicad_status_until: "{{ replicad_this_node.in_sync | default(false) }}"
    replicad_status_timeout: "{{ replicad_sync_timeout }}"

- name: Check that the node is in sync
  ansible.builtin.assert:
    that: not replicad_is_following or replicad_this_node.in_sync | default(false)
    quiet: true
    fail_msg: it is not in sync ({{ replicad_this_node.note | default('') or replicad_status_text }})
