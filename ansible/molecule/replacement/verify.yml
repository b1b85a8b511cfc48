---
# shared/verify.yml is omitted, because it would pass every record through Ansible.
- name: Verify the logs
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
