---
- name: Deploy
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Deploy with as much output as a user can ask for
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [-vvv, --diff]
        expected_texts: [nobody learns of a failure of files. Set heartbeat_url]

    - name: Check that the output contains no secret
      ansible.builtin.assert:
        that:
          - "'hidden-' not in played.text"
          - lookup('ansible.builtin.file', replicad_fleet_dir ~ '/imports/trail.token') not in played.text
        quiet: true
