---
- name: Import a directory
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Check that the timer has imported only the new file
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, files, --author, import.files], count: 1}

    - name: Check that the options arrived unchanged
      ansible.builtin.assert:
        that: listed.objects[0].headers.note == awkward_text
        fail_msg: "{{ listed.objects | to_json }}"
        quiet: true

    - name: Backfill, and check that options, errors and the exit code are passed on
      ansible.builtin.shell: |
        set -ex
        replicad-import files --modified-since 1y
        replicad-import files --format '${HOME}  $HOME %i *' 2>/root/error || test $? = 2
        grep -F '${HOME}  $HOME %i *' /root/error
      changed_when: true

    - name: Check that the backfill added only the old file
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, files], count: 2}

- name: Import a bucket
  hosts: web-1
  gather_facts: false
  tasks:
    - name: Import an object
      ansible.builtin.include_tasks: tasks/upload.yml
      vars: {event: StopLogging}

    - name: Backfill
      ansible.builtin.command: replicad-import trail --modified-since 1y
      changed_when: true

    - name: Check that the event is searchable, and was stored once
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, aws, "eventName:StopLogging"], count: 1}

    - name: Check that a second deploy changes nothing
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars: {playbook: deploy, unchanged: true}

    - name: Check that a rename is rejected
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=trail_name=aws]
        playbook_fails: true
        unchanged: true
        expected_texts: [replicad_rename_imports=true]

    - name: Deploy wrong credentials, and move the other import
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=trail_secret=wrong-secret files_host=web-2]
        playbook_fails: true
        expected_texts: [The import trail on web-1 does not work, "Tokens revoked by this run: import.files"]

    - name: Check that heartbeats have arrived, and forget them
      ansible.builtin.shell: grep hidden-beat /srv/requests && truncate --size=0 /srv/requests
      delegate_to: log-1
      changed_when: true

    - name: Check that a run fails, and that the journal contains no secret
      ansible.builtin.shell: |
        set -e
        systemctl start replicad-import@trail && exit 1
        journalctl >/root/journal
        ! grep -e '[h]idden-' -e '[w]rong-secret' -e '[r]pcd_' /root/journal # Ansible logs this command too
      changed_when: true

    - name: Check that it sent no heartbeat
      ansible.builtin.command: test ! -s /srv/requests
      delegate_to: log-1
      changed_when: false

    - name: Check that status reports it
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: status
        playbook_arguments: [--extra-vars=files_host=web-2]
        playbook_fails: true
        expected_texts: ["import trail: its last run failed"]

- name: Check the moved import, and delete it
  hosts: web-2
  gather_facts: false
  tasks:
    - name: Import another file on the new host
      ansible.builtin.shell: |
        set -e
        systemctl start replicad-import@files
        replicad-import files --missed ignore
        echo 'another line' >{{ files_entry.from | quote }}/another.log
        systemctl start replicad-import@files
        replicad-import files
      changed_when: true

    - name: Check that the files of the old host were not stored again
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, files], count: 3}

    - name: Check that the options arrived unchanged
      ansible.builtin.assert:
        that: listed.objects | map(attribute='headers.note') | unique == [awkward_text]
        fail_msg: "{{ listed.objects | to_json }}"
        quiet: true

    - name: Delete the entry, and repair the credentials
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=files_host=]

    - name: Check that nothing is left on either host
      ansible.builtin.shell: |
        set -ex
        test -z "$(find /etc /var/lib -path '*replicad-import/*' -o -name 'replicad-import@*')"
        test -z "$(systemctl list-units --no-legend 'replicad-import*')"
        ! grep -s import.files /etc/replicad/tokens.yaml
      delegate_to: "{{ item }}"
      loop: [log-1, web-2]
      changed_when: false

    - name: Check that the token file is gone
      ansible.builtin.assert:
        that: (replicad_fleet_dir ~ '/imports/files.token') is not exists
        quiet: true
