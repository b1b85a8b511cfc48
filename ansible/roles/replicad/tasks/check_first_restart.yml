---
# Check the first restart before any change. Requires replicad_restart_needed on each host of the play.
- name: Check that the first node can be restarted
  ansible.builtin.include_tasks: check_majority.yml
  when: not replicad_roll_anyway | bool and replicad_roll_hosts[:1] == [inventory_hostname]
  vars:
    replicad_majority_prefix: "Nothing was changed: "
    replicad_roll_hosts: >-
      {{ (groups['workers'] | default([]) + groups['master']) | select('in', ansible_play_hosts) | map('extract', hostvars)
         | selectattr('replicad_restart_needed') | map(attribute='inventory_hostname') }}
