---
# Like run.yml, but expect a refusal unless `succeeds` is set, and no change to the hosts or the fleet directory.
- name: Copy the fleet directory
  ansible.builtin.shell: rm -rf {{ lab_dir }}/before && cp -r {{ replicad_fleet_dir }} {{ lab_dir }}/before
  changed_when: true

- name: Run the playbook
  ansible.builtin.include_tasks: run.yml
  vars:
    playbook_fails: "{{ succeeds is not defined }}"
    unchanged: true

- name: Compare the fleet directory
  ansible.builtin.command: diff -r {{ replicad_fleet_dir }} {{ lab_dir }}/before
  changed_when: false
