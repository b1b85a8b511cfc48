---
# Run `playbook` on fleets/`fleet`.yml, with the optional `extra_vars` and `options`. With `rejection`, it must fail with
# that text and change nothing. `failure` expects only the text, and `is_repeat` only that nothing changes.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
    playbook_arguments: "{{ ['--extra-vars=' ~ extra_vars | default({}) | to_json] + options | default([]) }}"
    playbook_fails: "{{ rejection is defined or failure is defined }}"
    expected_texts: "{{ [rejection | default(failure) | default('')] }}"
    unchanged: "{{ rejection is defined or is_repeat | default(false) }}"
