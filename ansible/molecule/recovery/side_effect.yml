---
- name: Lose the gateway's node under load, while a sender is down
  hosts: localhost
  gather_facts: false
  tags: one
  environment: "{{ client }}"
  vars:
    fleet: one
  tasks:
    - name: Save the auditor's policy
      ansible.builtin.shell: |
        set -ex
        cp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

    - name: Try to replace a node that still answers at its old address
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: recover
        options: lost=log-1
        expected_texts: [log-1 still answers at 198.18.87.11]

    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml
      vars:
        fleet: original

    - name: Lose the hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'log-1', 'web'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Try the wrong playbook
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: deploy
        expected_texts: [recover -e lost=log-1]

    - name: Recover
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: recover
        options: lost=log-1
        expected_texts: ["The journal of web may not arrive, because it is unreachable", replicad_auditor_accept=policy]

    - name: Check that no post failed
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Bring the old host back
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['boot', lab_dir, 'log-1'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Check the cluster
      ansible.builtin.include_tasks: tasks/healthy.yml
      vars:
        senders: [ops]

    - name: Check that the auditor's trust is unchanged
      ansible.builtin.shell: |
        set -ex
        cmp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

    - name: Update the auditor
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: auditors
        options: replicad_auditor_accept=policy

    - name: Save the auditor's policy
      ansible.builtin.shell: |
        set -ex
        cp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

    - name: Retire the old host
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'log-1'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Start the sender
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['boot', lab_dir, 'web'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

- name: Leave one node behind the others and the archive
  hosts: localhost
  gather_facts: false
  tags: behind
  environment: "{{ client }}"
  vars:
    fleet: one
  tasks:
    - name: Post records to all nodes
      ansible.builtin.shell: |
        set -ex
        replicad-cli post --write-concern all survived
        replicad-cli post --write-concern all firstsecret
      changed_when: true

    - name: Stop the future survivor
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'log-3'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Erase a record without it
      ansible.builtin.shell: |
        set -ex
        replicad-cli erase firstsecret --reason test --yes --signing-key {{ replicad_fleet_dir }}/erasure.key
      changed_when: true

    - name: Post a record
      ansible.builtin.command: replicad-cli post --output json abandoned
      register: posted
      changed_when: true

    - name: Wait until it is archived
      ansible.builtin.command: replicad-cli consumers --output json
      register: consumer
      until: (consumer.stdout | from_json).position > (posted.stdout | from_json).offset
      retries: 45
      delay: 2
      changed_when: false

    - name: Lose two hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'new-1', 'log-2'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Start the survivor
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['boot', lab_dir, 'log-3'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

- name: Recover from the loss of a majority
  hosts: localhost
  gather_facts: false
  tags: two
  environment: "{{ client }}"
  vars:
    fleet: two
  tasks:
    - name: Try the playbook that needs a majority
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: remove_worker
        options: worker=log-1 replicad_new_fleet=true
        expected_texts: [replicad.cluster.recover]

    - name: Try to recover without consent
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: recover
        options: lost=log-1,log-2
        expected_texts: [The archive of ops is newer, replicad.cluster.restore, DATA CAN BE LOST, the lost hosts stay off]

    - name: Interrupt the playbook at several steps
      ansible.builtin.include_tasks: tasks/run.yml
      loop: [Group the nodes, Promote the best survivor, Read the consumer's position]
      loop_control:
        loop_var: playbook_killed_at
      vars:
        playbook: recover
        options: lost=log-1,log-2 replicad_accept_data_loss=prod replicad_ignore_archives=ops

    - name: Recover
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: recover
        options: lost=log-1,log-2 replicad_accept_data_loss=prod replicad_ignore_archives=ops
        expected_texts: [EXPECT AN ALARM from ops, replicad_journal_resend=true]

- name: Bring the lost majority back
  hosts: localhost
  gather_facts: false
  tags: return
  environment: "{{ client }}"
  vars:
    fleet: two
  tasks:
    - name: Boot the old hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['boot', lab_dir, 'new-1', 'log-2'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Post to the old hosts, which still acknowledge it, and to the recovered cluster
      ansible.builtin.shell: |
        set -ex
        replicad-cli --address 198.18.87.21:50052,198.18.87.12:50052 post --timeout 60s stray
        replicad-cli post --write-concern all classified
      changed_when: true

    - name: Check the cluster
      ansible.builtin.include_tasks: tasks/healthy.yml
      vars:
        senders: [ops, web]

    - name: Check the recovered log
      ansible.builtin.command: replicad-cli list --author operator
      register: listed
      failed_when: "'survived' not in listed.stdout or 'stray' in listed.stdout or 'firstsecret' in listed.stdout"
      changed_when: false

    - name: Check that the old hosts have not received the new record
      ansible.builtin.command: replicad-cli --address 198.18.87.21:50052,198.18.87.12:50052 list --author operator
      register: listed
      failed_when: "'stray' not in listed.stdout or 'classified' in listed.stdout"
      changed_when: false

    - name: Check that an old host's tokens are rejected
      ansible.builtin.shell: >-
        AUTH_TOKEN=$(grep -o 'rpcd_[[:alnum:]]*' {{ item }}) replicad-cli --ca /etc/replicad/ca.crt post forged
      loop: [/etc/replicad-heartbeat/environment, /etc/systemd/journal-upload.conf.d/replicad.conf]
      delegate_to: new-1
      register: forged
      failed_when: "'invalid token' not in forged.stderr"
      changed_when: false

    - name: Retire the old hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'new-1', 'log-2'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Check that the auditor's trust is unchanged
      ansible.builtin.shell: |
        set -ex
        cmp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

    - name: Follow the steps for the auditor, whose check fails as announced
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: auditors
        options: replicad_auditor_accept=policy,erased replicad_auditor_erased=1
        playbook_fails: true
        expected_texts: [The log did not pass the check on ops]

    - name: Restart the audit
      ansible.builtin.shell: |
        set -ex
        mv /var/lib/replicad-checkpoint/* /mnt
        systemctl start replicad-checkpoint
      delegate_to: ops
      changed_when: true

    - name: Save the auditor's policy
      ansible.builtin.shell: |
        set -ex
        cp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

- name: Rehearse, then lose all nodes
  hosts: localhost
  gather_facts: false
  tags: drill
  environment: "{{ client }}"
  vars:
    fleet: two
  tasks:
    - name: Post a record to erase later
      ansible.builtin.shell: |
        set -ex
        replicad-cli post secondsecret
      changed_when: true

    - name: Back up
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: backup

    - name: Erase the record
      ansible.builtin.shell: |
        set -ex
        replicad-cli erase secondsecret --reason test --yes --signing-key {{ replicad_fleet_dir }}/erasure.key
      changed_when: true

    - name: Post a record
      ansible.builtin.command: replicad-cli post --output json onlyarchived
      register: posted
      changed_when: true

    - name: Wait until it is archived
      ansible.builtin.command: replicad-cli consumers --output json
      register: consumer
      until: (consumer.stdout | from_json).position > (posted.stdout | from_json).offset
      retries: 45
      delay: 2
      changed_when: false

    - name: Rehearse a restore of the archive and of the backup
      ansible.builtin.include_tasks: tasks/unchanged.yml
      loop:
        - replicad_restore_all_signatures=true
        - replicad_restore_all_signatures=true backup={{ lookup('ansible.builtin.fileglob', replicad_backup_dir ~ '/*.backup') }}
      loop_control:
        loop_var: options
      vars:
        playbook: drill
        succeeds: true
        expected_texts: [Restored and verified, The newest record is 0h]

    - name: Try to restore while the old nodes are running
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: restore
        fleet: three
        options: replicad_restore_confirm=prod replicad_new_hosts=true
        expected_texts: [A node still answers at]

    - name: Stop the archiver, and log a line that will be lost
      ansible.builtin.shell: |
        set -ex
        systemctl stop replicad-archive
        logger lostline
        logger "the uploader repeats its last entry when it reconnects"
      delegate_to: ops
      changed_when: true

    - name: Wait until it has been uploaded
      ansible.builtin.command: replicad-cli list --author journal-ops lostline
      register: listed
      until: "'lostline' in listed.stdout"
      retries: 45
      delay: 2
      changed_when: false

    - name: Hide the newest archive file
      ansible.builtin.shell: |
        set -e -- $(ls -t /var/lib/replicad-archive/log=*/*/*.parquet)
        mv "$1" /root/hidden
        echo "$1"
      delegate_to: ops
      register: hidden
      changed_when: true

    - name: Check that the drill notices
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: drill
        expected_texts: [so files are missing]

    - name: Put the file back
      ansible.builtin.command: mv /root/hidden {{ hidden.stdout }}
      delegate_to: ops
      changed_when: true

    - name: Lose all hosts
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['power-off', lab_dir, 'new-2', 'new-3', 'log-3'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

- name: Restore from the archive
  hosts: localhost
  gather_facts: false
  tags: three
  environment: "{{ client }}"
  vars:
    fleet: three
  tasks:
    - name: Try the older backup
      ansible.builtin.include_tasks: tasks/unchanged.yml
      vars:
        playbook: restore
        options: >-
          replicad_restore_confirm=prod replicad_new_hosts=true
          backup={{ lookup('ansible.builtin.fileglob', replicad_backup_dir ~ '/*.backup') }}
        expected_texts: [The archive of ops is newer]

    - name: Interrupt the playbook at several steps
      ansible.builtin.include_tasks: tasks/run.yml
      loop: [Record the ID of the restored log, Write the test line]
      loop_control:
        loop_var: playbook_killed_at
      vars:
        playbook: restore
        options: replicad_restore_confirm=prod replicad_new_hosts=true replicad_restore_all_signatures=true

    - name: Restore
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: restore
        options: replicad_restore_confirm=prod replicad_new_hosts=true
        expected_texts: [EXPECT AN ALARM from ops]

    - name: Bring the old hosts back
      ansible.builtin.command:
        argv: "{{ lab_ctl + ['boot', lab_dir, 'new-2', 'new-3', 'log-3'] }}"
        chdir: "{{ lab_project }}"
      changed_when: true

    - name: Check the cluster
      ansible.builtin.include_tasks: tasks/healthy.yml
      vars:
        senders: [ops, web]

    - name: Check the restored log
      ansible.builtin.command: replicad-cli list --author operator
      register: listed
      failed_when: "'onlyarchived' not in listed.stdout or 'abandoned' in listed.stdout or 'secret' in listed.stdout"
      changed_when: false

    - name: Check that the auditor's trust is unchanged
      ansible.builtin.shell: |
        set -ex
        cmp /etc/replicad-checkpoint/policy /root/policy
      delegate_to: ops
      changed_when: true

    - name: Check that the journals have not been resent
      ansible.builtin.command: replicad-cli list --author journal-ops lostline
      register: listed
      failed_when: "listed.rc != 0 or 'lostline' in listed.stdout"
      changed_when: false

    - name: Resend them
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        options: replicad_journal_resend=true

    - name: Check that the lost line is back
      ansible.builtin.command: replicad-cli list --author journal-ops lostline
      register: listed
      until: "'lostline' in listed.stdout"
      retries: 45
      delay: 2
      changed_when: false
