---
# Run `playbook` with the inventory `fleet` and the extra variables in `options`.
- name: Run {{ playbook }}
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
    playbook_arguments: ["--extra-vars={{ options | default('') }}"]
