---
- name: Replace the CA, and restore the cluster without the import's state
  hosts: web-1
  gather_facts: false
  vars:
    verify_arguments: [--extra-vars=files_host= replicad_decommission_confirm=replicad replicad_restore_confirm=replicad]
  tasks:
    - name: Issue certificates from a new CA
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: "{{ verify_arguments + ['--extra-vars=replicad_pki_ca_stage=' ~ stage] }}"
      loop: [trust, issue]
      loop_control:
        loop_var: stage

    - name: Take a backup
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars: {playbook: backup}

    - name: Import an object that the backup lacks
      ansible.builtin.include_tasks: tasks/upload.yml
      vars: {event: DeleteTrail}

    - name: Remove the cluster
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: "{{ verify_arguments + ['--extra-vars=replicad_decommission_purge=replicad'] }}"

    - name: Check that the import and its packages are gone
      ansible.builtin.shell: test -z "$(find /etc /var/lib /usr/sbin -name 'replicad-import*')" && test ! -e /usr/lib/replicad
      changed_when: false

    - name: Restore the backup
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments: "{{ verify_arguments + ['--extra-vars=backup=' ~ lookup('fileglob', replicad_backup_dir ~ '/*.backup')] }}"
        expected_texts: [brings back erased events, "As root on web-1: replicad-import trail --modified-since"]

    - name: Import a new object
      ansible.builtin.include_tasks: tasks/upload.yml
      vars: {event: StartLogging}

    - name: Check that the lost event has not returned unasked
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, aws], count: 2}

    - name: Run the command from the summary
      ansible.builtin.command: "{{ played.words | regex_search('replicad-import trail --modified-since [-0-9T:]+Z') }}"
      changed_when: true

    - name: Check that it has returned now
      ansible.builtin.include_tasks: tasks/count.yml
      vars: {arguments: [--stream, aws], count: 3}

    - name: Check that purging the package stops the timer and deletes the state
      ansible.builtin.shell: |
        set -ex
        apt-get purge --yes replicad-cli
        test -z "$(systemctl list-units --no-legend --state=active,activating 'replicad-import*')"
        test -z "$(find /etc /var/lib -name replicad-import -o -name 'replicad-import@*.timer')"
      changed_when: true
