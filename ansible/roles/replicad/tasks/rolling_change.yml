---
# Change one node. The task file replicad_roll_check sets replicad_restart_needed, whether the node will be restarted. The
# task files replicad_roll_change then change the node.
- name: Check whether the node needs a change
  ansible.builtin.include_tasks: "{{ replicad_roll_check | default('update_config') }}.yml"

- name: Check that the cluster keeps a majority without the node
  ansible.builtin.include_tasks: check_majority.yml
  when: replicad_restart_needed

- name: Change the node and wait until it is ready
  block:
    - name: Switch over if this node is the master
      ansible.builtin.include_tasks: switchover.yml
      when: replicad_restart_needed

    - name: Run each step
      ansible.builtin.include_tasks: "{{ replicad_roll_step }}.yml"
      loop: "{{ replicad_roll_change | default([]) + ['service', 'apply', 'wait_ready'] }}"
      loop_control:
        loop_var: replicad_roll_step

    - name: Make the inventory's master the master again
      ansible.builtin.include_tasks: make_master.yml
      when:
        - replicad_role == 'master'
        - replicad_failover == 'manual' or replicad_roll_keeps_master | default(false)
  rescue:
    - name: Stop the rolling change
      ansible.builtin.fail:
        msg: |
          The change of {{ replicad_node }} failed; the nodes after it were not changed.
          {{ ansible_failed_result.msg | default('') }} {{ ansible_failed_result.stderr | default('') }}
          {{ [replicad_roll_remedy | default(''), 'Repair the node, then run the same playbook again: it continues with this node.']
             | map('trim') | select | join(' ') }}
