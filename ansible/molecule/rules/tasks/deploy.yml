---
# Run `deploy` with the optional `extra_vars`. Even verbose output must not reveal a URL.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook: deploy
    playbook_arguments: [-vvv, --diff, "--extra-vars={{ extra_vars | default({}) | to_json }}"]

- name: Check that the output contains no URL
  ansible.builtin.assert:
    that: secret not in played.text
    fail_msg: "{{ played.text.splitlines() | select('search', secret) }}"
    quiet: true
