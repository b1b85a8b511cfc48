---
- name: Check the archives
  ansible.builtin.import_playbook: ../shared/verify_archive.yml

- name: Check the verification timer, decommission and restore
  hosts: replicad_archivers
  gather_facts: false
  tasks:
    - name: Check that the timer runs, and that its service passes until a file is added
      ansible.builtin.shell: |
        set -e
        systemctl is-active replicad-archive-verify.timer
        systemctl start replicad-archive-verify || { journalctl -u replicad-archive-verify; exit 1; }
        touch {{ replicad_archive_target | default('/var/lib/replicad-archive') }}/added.parquet
        systemctl start replicad-archive-verify || true
        test "$(systemctl show --value --property ExecMainStatus replicad-archive-verify)" = 10
      changed_when: false

    - name: Remove the added file
      ansible.builtin.file:
        path: "{{ replicad_archive_target | default('/var/lib/replicad-archive') }}/added.parquet"
        state: absent

    - name: Remove the cluster
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=replicad replicad_decommission_purge=replicad]

    - name: Check that the archive is kept and the token is removed
      ansible.builtin.shell: >-
        ls {{ replicad_archive_target | default('/var/lib/replicad-archive') }}/log=*/*/*.parquet
        && test ! -e /etc/replicad-archive && ! systemctl is-active replicad-archive replicad-archive-verify.timer
      changed_when: false

    - name: Append an invalid order, which must not stop the restore
      ansible.builtin.lineinfile:
        path: "{{ replicad_fleet_dir }}/erasure.orders"
        line: interrupted
      delegate_to: localhost
      run_once: true

    - name: Restore the backup from before the erasure
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: restore
        playbook_arguments:
          - --extra-vars=replicad_restore_confirm=replicad backup={{ lookup('fileglob', replicad_backup_dir ~ '/*.backup') }}
          - --extra-vars=replicad_ignore_archives=log-1,vault-1
        expected_texts: ["in addition to the backup's: 1", line 2 is not a valid erasure order]

- name: Check that the record is still erased
  ansible.builtin.import_playbook: ../shared/verify_erased.yml

- name: Check that the archives continue with the new history
  hosts: replicad_archivers
  gather_facts: false
  tasks:
    - name: Run the weekly check, and look for files that the archiver has rejected
      ansible.builtin.shell: |
        set -ex
        systemctl start replicad-archive-verify || { journalctl -u replicad-archive-verify; exit 1; }
        cd {{ replicad_archive_target | default('/var/lib/replicad-archive') }}
        test ! -e _damaged
        set -- log=*
        test $# = 2
      changed_when: false
