---
- name: Give the hosts names
  hosts: lab
  gather_facts: false
  tasks:
    - name: Publish the names
      ansible.builtin.include_tasks: tasks/names.yml
      vars: {tens: 1}

- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
