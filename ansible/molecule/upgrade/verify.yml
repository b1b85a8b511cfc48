---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check that a second deploy changes nothing
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy with the new settings, which posts a new message
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--extra-vars={{ new_settings | to_json }}"]

    - name: Deploy again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--extra-vars={{ new_settings | to_json }}"]

    - name: Check that nothing has changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Verify the logs
  hosts: replicad
  gather_facts: false
  serial: 1
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
