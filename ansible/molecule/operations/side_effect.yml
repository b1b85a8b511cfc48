---
- name: Operate the cluster while a client posts
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Put the new release into the apt repository
      ansible.builtin.include_tasks: ../shared/tasks/repository.yml
      vars:
        repository_debs: "{{ lab_project }}/build/deb"

    - name: Upgrade, replace keys and certificates, remove a worker and add it again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: "{{ item.playbook }}"
        playbook_arguments: "{{ item.arguments | default([]) }}"
      loop:
        - playbook: upgrade
        - playbook: rotate_keys
        - playbook: rotate_certs
        - {playbook: remove_worker, arguments: [--extra-vars=worker=log-3]}
        - {playbook: deploy, arguments: [--extra-vars=replicad_reinstate=log-3]}
        - playbook: status

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

- name: Lose all nodes and restore the log from a backup
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Back up
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup

    - name: Find the backup
      ansible.builtin.find:
        paths: "{{ replicad_backup_dir }}"
      delegate_to: localhost
      register: backups

    - name: Remove all nodes with their data
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=prod replicad_decommission_purge=prod]

    - name: Restore the log
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments: ["--extra-vars=replicad_restore_confirm=prod backup={{ backups.files[0].path }}"]

    - name: Check that every acknowledged post is in every log exactly once
      ansible.builtin.command:
        argv: "{{ load_program + ['check'] + load_arguments }}"
        chdir: "{{ lab_project }}"
      delegate_to: localhost
      changed_when: false
