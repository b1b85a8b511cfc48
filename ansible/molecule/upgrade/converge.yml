---
- name: Deploy the previous release with its own collection
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_collections: "{{ lab_previous }}/.config"
        playbook_arguments: ["--extra-vars={{ {'replicad_deb_dir': lab_project ~ '/build/deb-previous'} | to_json }}"]
