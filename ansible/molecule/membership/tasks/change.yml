---
# Run `playbook` against fleets/`fleet`.yml and check that its output contains each string in `expected_texts`. Optional
# variables: `worker`, `more` (extra arguments), `unchanged` (the run must not change anything), `playbook_fails` and
# `playbook_killed_at`.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
    playbook_arguments: "{{ (['--extra-vars=worker=' ~ worker] if worker is defined else []) + more | default([]) }}"
