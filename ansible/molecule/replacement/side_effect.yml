---
- name: Fill and index the log
  hosts: replicad
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Post enough records for one full split
      ansible.builtin.command:
        argv: [bash, -o, pipefail, -c, seq 140000 | replicad-cli post --lines --timeout 60s >/dev/null]
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      run_once: true
      changed_when: true

    - name: Wait until all nodes have indexed them
      replicad.cluster.cluster_info:
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
      register: filled
      until: filled.nodes | map(attribute='indexed') | map('default', 0, true) | min > 139000
      retries: 200
      delay: 3
      run_once: true

    - name: Leave a copy behind, as a power failure during seeding would
      ansible.builtin.file:
        path: /var/tmp/replicad-seed-0123456789abcdef.unfinished
        state: directory
        mode: "0700"

- name: Replace a node under load
  hosts: log-3
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Lose the disk
      ansible.builtin.include_tasks: tasks/wipe.yml

    - name: Require seeding although the peer has no room for a copy
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-3, --extra-vars=replicad_seed=always replicad_backup_space=/proc]
        playbook_fails: true
        expected_texts: [/proc has only 0 MiB free]

    - name: Let the node catch up instead
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-3, --extra-vars=replicad_backup_space=/proc]
        expected_texts: ["WARNING: Seeding failed"]

    - name: Lose the disk again
      ansible.builtin.include_tasks: tasks/wipe.yml

    # Otherwise, it would catch up on this small log before the playbook reaches it. Seeding does not run in the unit.
    - name: Boot the empty node, and cut it off from its peers until its next start
      ansible.builtin.shell: |
        set -e
        mkdir -p /run/systemd/system/replicad.service.d
        printf '[Service]\nPrivateNetwork=yes\n' >/run/systemd/system/replicad.service.d/isolated.conf
        systemctl daemon-reload
        systemctl start --no-block replicad
        timeout 120 sh -c 'until test -e /var/lib/replicad/log.db; do sleep 1; done'
        rm /run/systemd/system/replicad.service.d/isolated.conf
        systemctl daemon-reload
      changed_when: true

    - name: Seed only the log
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--limit=log-3, --extra-vars=replicad_seed_index=false]
        expected_texts: [log-3 was seeded from, "Search index splits: 0"]

    - name: Remove the node
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: remove_worker
        playbook_arguments: [--extra-vars=worker=log-3]

    - name: Delete its key and its data directory
      ansible.builtin.command: rm -r /etc/replicad/node.key /var/lib/replicad
      changed_when: true

    - name: Add it as a new host
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: [--extra-vars=replicad_reinstate=log-3]
        expected_texts: [log-3 was seeded from]

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

- name: Check the files on all hosts
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Look for temporary copies and for files that the daemon does not own
      ansible.builtin.command:
        argv: [sh, -ec, "find /var/tmp -name '*replicad-seed*'; find /var/lib/replicad ! -user replicad -o -name '*.restoring'"]
      register: leftovers
      failed_when: leftovers.rc != 0 or leftovers.stdout != ''
      changed_when: false

    - name: List the splits
      ansible.builtin.command: ls /var/lib/replicad/search
      register: splits
      changed_when: false

    # A rebuilt split would have another name, because that covers the random names of its files.
    - name: Check that the new node has kept a peer's split
      ansible.builtin.assert:
        that: splits.stdout_lines[0] in hostvars['log-1'].splits.stdout + hostvars['log-2'].splits.stdout
        quiet: true
