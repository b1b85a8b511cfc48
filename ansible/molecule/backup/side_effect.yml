---
- name: Back up while a client posts
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Stop a worker
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped
      delegate_to: log-2

    - name: Back up, and kill the run while it copies the file
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup
        playbook_killed_at: Save the checkpoint and policy separately from the backup

    - name: Check that a copy that was never stored does not count
      ansible.builtin.command: test ! -e /var/lib/replicad/last-backup
      delegate_to: log-3
      changed_when: false

    - name: Check that a run without a reachable node fails despite --limit
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup
        playbook_arguments: [--limit=log-3, --extra-vars=ansible_port=1]
        playbook_fails: true
        expected_texts: [is reachable over SSH]

    - name: Make the leftovers two days old
      ansible.builtin.shell: find /var/tmp/replicad-backup-* -exec touch --date='2 days ago' {} +
      delegate_to: log-3
      changed_when: true

    - name: Back up
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup

    - name: Check that the running worker was backed up
      ansible.builtin.assert:
        that: played.words is search('prod-log-3-[0-9]{8}T[0-9]{6}Z[.]backup. [0-9]+ records from log-3')
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that the stored backup counts
      ansible.builtin.command: cat /var/lib/replicad/last-backup
      delegate_to: log-3
      register: last_backup
      changed_when: false
      failed_when: (now().timestamp() - last_backup.stdout | int) | abs > 600

    - name: Check that the next run removed the leftovers
      ansible.builtin.find:
        paths: "{{ item.directory }}"
        patterns: "{{ item.pattern }}"
        file_type: any
      delegate_to: "{{ item.host }}"
      loop:
        - {host: log-3, directory: /var/tmp, pattern: replicad-backup-*}
        - {host: localhost, directory: "{{ replicad_backup_dir }}", pattern: "*.part"}
      register: leftovers
      failed_when: leftovers.matched > 0

    - name: Start the worker again
      ansible.builtin.systemd_service:
        name: replicad
        state: started
      delegate_to: log-2

    - name: Check that no post failed
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Back up the master and keep only the newest backup
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup
        playbook_arguments: [--extra-vars=replicad_backup_keep=1, --limit=log-1]

    - name: List the backups
      ansible.builtin.find:
        paths: "{{ replicad_backup_dir }}"
        patterns: "*"
      delegate_to: localhost
      register: kept

    - name: Check that one private backup is left
      ansible.builtin.assert:
        that:
          - kept.files | length == 1
          - kept.files[0].path is search('prod-log-1-')
          - kept.files[0].mode == '0600'
        fail_msg: "{{ kept.files | map(attribute='path') | join(', ') }}"
        quiet: true

    - name: Stop the majority
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped
      delegate_to: "{{ item }}"
      loop: [log-1, log-2]

    - name: Back up without a checkpoint
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: backup
        playbook_arguments: [--extra-vars=replicad_backup_keep=1 node=log-3]
        expected_texts: [NO CHECKPOINT]

    - name: Check that the last proved backup was kept
      ansible.builtin.assert:
        that: kept.files[0].path is file
        quiet: true

    - name: Create a corrupt copy of the backup
      ansible.builtin.command:
        argv:
          - "{{ ansible_playbook_python }}"
          - -c
          - |
            import sqlite3, sys, shutil
            shutil.copy(sys.argv[1], sys.argv[2])
            with sqlite3.connect(sys.argv[2]) as log:
                at, data = log.execute("SELECT first_offset, data FROM blocks ORDER BY length(data) DESC").fetchone()
                flipped = data[:-1] + bytes([data[-1] ^ 1])
                log.execute("UPDATE blocks SET data = ? WHERE first_offset = ?", (flipped, at))
          - "{{ kept.files[0].path }}"
          - "{{ lab_dir }}/corrupt.backup"
      delegate_to: localhost
      changed_when: true

- name: Lose all nodes and restore the log
  hosts: log-1
  gather_facts: false
  vars:
    lost_backup: "{{ kept.files[0].path }}"
  tasks:
    - name: Remove all nodes with their data, and kill the run
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=prod replicad_decommission_purge=prod]
        playbook_killed_at: Remove the packages
        playbook_killed_time: 2

    - name: Remove all nodes with their data
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=prod replicad_decommission_purge=prod]

    - name: Restore the corrupt backup
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments: ["--extra-vars=replicad_restore_confirm=prod backup={{ lab_dir }}/corrupt.backup"]
        playbook_fails: true

    - name: Check that verification failed
      ansible.builtin.assert:
        that: "'rc: 10' in played.words" # verification failed
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Restore the backup, and kill the run after one node has started
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments: ["--extra-vars=replicad_restore_confirm=prod backup={{ lost_backup }}"]
        playbook_killed_at: and wait until it is in sync
        playbook_killed_time: 2

    - name: Restore the backup using a relative path
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_directory: "{{ lost_backup | dirname }}"
        playbook_arguments: ["--extra-vars=replicad_restore_confirm=prod backup={{ lost_backup | basename }}"]

    - name: Check that every acknowledged post is on all nodes at its offset
      ansible.builtin.command:
        argv: "{{ load_program + ['check'] + load_arguments }}"
        chdir: "{{ lab_project }}"
      delegate_to: localhost
      changed_when: false

    - name: Restore the backup again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments: ["--extra-vars=replicad_restore_confirm=prod backup={{ lost_backup }}"]
        playbook_fails: true

    - name: Check that an existing log is not replaced
      ansible.builtin.assert:
        that: "'already has a log' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run deploy again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true
