---
# Run one stage of a removal: "leaving" removes the vote, "left" stops the node and removes it from the configuration.
# Its keys stay valid up to the current size of the log.
- name: Check whether the worker's host has the unit
  ansible.builtin.systemd_service:
    name: replicad.service
  check_mode: true # only read the state
  failed_when: false
  delegate_to: "{{ worker }}"
  register: replicad_leave_unit
  when:
    - replicad_leave_stage == 'left'
    - hostvars[worker].replicad_reachable

- name: Stop and disable the node
  ansible.builtin.systemd_service:
    name: replicad.service
    state: stopped
    enabled: false
  delegate_to: "{{ worker }}"
  when:
    - replicad_leave_stage == 'left'
    - replicad_leave_unit.status.LoadState | default('not-found') == 'loaded'

- name: Read the size of the master's log
  ansible.builtin.include_tasks: wait_for_master.yml

- name: Store the stage
  ansible.builtin.include_tasks: node_file.yml
  when: replicad_stages.index(replicad_node_info.stage | default('')) < replicad_stages.index(replicad_leave_stage)
  vars:
    replicad_node: "{{ replicad_change_node }}"
    replicad_stages: ["joining", "", "leaving", "left"]
    replicad_node_record: "{{ replicad_node_info | combine({'stage': replicad_leave_stage, 'left_at': replicad_current_master.size}) }}"
