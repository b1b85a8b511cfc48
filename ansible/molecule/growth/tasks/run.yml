---
# Run `playbook` against fleets/`fleet`.yml. See ../../shared/tasks/playbook.yml.
- name: Run the playbook
  ansible.builtin.include_tasks: ../../shared/tasks/playbook.yml
  vars:
    playbook_inventories: "{{ fleet_inventories }}"
