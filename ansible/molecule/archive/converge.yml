---
- name: Add the archivers to an existing cluster, and enable erasure
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy without them
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_inventories: >-
          {{ ansible_inventory_sources | reject('search', '/archive/inventory') + [playbook_dir ~ '/inventory/hosts.yml'] }}

    - name: Upgrade before they have a token
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade
        expected_texts: [this archiver has no token yet]

- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
