---
# Imported by other playbooks.
- name: Show the client connection settings
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Show the client connection settings
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: connect
