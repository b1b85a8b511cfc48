---
# Every playbook imports this one first. replicad_playbook selects the rules in plugins/plugin_utils/preflight.py, and
# replicad_playbook_groups lists the groups that the playbook changes besides the nodes. A playbook with checks of its
# own sets _replicad_checks_only, and imports this one again once they have passed.
- name: Run the preflight check
  hosts: >-
    {{ (['replicad', 'replicad_master', 'replicad_workers'] + replicad_playbook_groups | default([]))
       | select('in', groups) or 'localhost' }}
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check the inventory, the fleet directory and the hosts
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: preflight
