---
# Add the newly listed nodes. Run this on all nodes at once. Ansible cannot repeat a play, so a loop takes the hosts
# through the steps in lockstep, and each step runs on only some of them.
- name: Add the new nodes one at a time
  ansible.builtin.include_tasks: grow_step.yml
  loop: "{{ groups | replicad.cluster.growth_steps(replicad_preflight.additions, ansible_play_hosts_all) }}"
  loop_control:
    loop_var: _replicad_growth
    label: "{{ _replicad_growth.new_host }}: {{ _replicad_growth.tasks }}"
  when: not ansible_check_mode
