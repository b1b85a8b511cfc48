---
- name: Erase a record
  ansible.builtin.import_playbook: erase.yml

- name: Check idempotence, replace the token and reboot
  hosts: replicad_archivers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run deploy again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing has changed
      ansible.builtin.assert:
        that: played.changes | sum == 0
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that every deploy fails with the archiver's error while its target is wrong
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=replicad_archive_target=/srv/empty]
        playbook_fails: true
        expected_texts: [/srv/empty does not contain, replicad-cli consumers reset vault --to start]
      loop: [first, second]

    - name: Delete the token
      ansible.builtin.file:
        path: "{{ replicad_fleet_dir }}/archiver.secret"
        state: absent
      delegate_to: localhost
      run_once: true

    - name: Run deploy for the new token
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Reboot
      ansible.builtin.include_tasks: ../shared/tasks/reboot.yml
