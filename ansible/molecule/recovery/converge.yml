---
- name: Deploy with timestamps, journals, an archiver and an auditor
  hosts: ops
  gather_facts: false
  tasks:
    - name: Start the servers
      ansible.builtin.include_tasks: ../shared/tasks/outside_services.yml

    - name: Run the playbooks
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      loop: [deploy, auditors]
      loop_control:
        loop_var: playbook
