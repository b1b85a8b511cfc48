---
# Run `playbook` with the cluster of fleets/`fleet`.yml, and check its output for each text in `expected_texts`. Optional:
# `worker`, `more` (arguments), `unchanged` (the run must change nothing), playbook_fails, playbook_killed_at.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
    playbook_arguments: "{{ (['--extra-vars=worker=' ~ worker] if worker is defined else []) + more | default([]) }}"

- name: Check the output
  ansible.builtin.assert:
    that: part in played.words
    fail_msg: "{{ part }} is not in: {{ played.text }}"
    quiet: true
  loop: "{{ expected_texts | default([]) }}"
  loop_control:
    loop_var: part
  run_once: true

- name: Check that nothing was changed
  ansible.builtin.assert:
    that: played.changes | max == 0
    fail_msg: "{{ played.text }}"
    quiet: true
  when: unchanged | default(false)
  run_once: true
