---
# Run `playbook` with the cluster of fleets/`fleet`.yml, and check its output for each text in `expected_texts`. Optional:
# `worker`, `more` (arguments), `unchanged` (the run must change nothing), playbook_fails, playbook_killed_at.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
    playbook_arguments: "{{ (['--extra-vars=worker=' ~ worker] if worker is defined else []) + more | default([]) }}"
