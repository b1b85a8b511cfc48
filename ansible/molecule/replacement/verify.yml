---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Verify the logs with old and new keys
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
