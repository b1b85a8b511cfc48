---
- name: Run the next step
  ansible.builtin.include_tasks: "{{ _replicad_growth.tasks }}.yml"
  when: inventory_hostname in _replicad_growth.hosts

# any_errors_fatal would also stop the other hosts for a failure that a step recovers from, and could not explain itself.
- name: Stop if a host has failed
  ansible.builtin.include_tasks: grow_failed.yml
  when: ansible_play_hosts != ansible_play_hosts_all
