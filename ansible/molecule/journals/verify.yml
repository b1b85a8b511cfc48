---
- name: Compare each journal with the log
  hosts: replicad_journals
  gather_facts: false
  vars:
    verify_token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/journals/journal-' ~ inventory_hostname ~ '.token') }}"
  tasks:
    - name: Check that neither the service nor Ansible has written a token to the journal
      ansible.builtin.command: journalctl --merge --quiet --grep 'rpcd_[A-Za-z0-9]{43}'
      register: verify_tokens
      changed_when: false
      failed_when: verify_tokens.stdout | length > 0

    - name: Check that the uploader has logged the outage, and its marks
      ansible.builtin.shell: |
        set -e
        journalctl --merge --identifier systemd-journal-upload --grep 'Upload to https://[0-9.]+:8443/upload failed'
        journalctl --merge --identifier replicad-mark --grep MARK
      changed_when: false

    - name: Check that the operator's option is in effect # noqa: command-instead-of-module
      ansible.builtin.command: systemctl show --property=ExecStart systemd-journal-upload
      register: verify_command
      changed_when: false
      failed_when: "'--follow=yes' not in verify_command.stdout"
      when: inventory_hostname != 'log-1'

    - name: Check that the package did not open any ports
      ansible.builtin.command: ss --no-header --listening --tcp --numeric 'sport = 19531 or sport = 19532'
      register: verify_ports
      changed_when: false
      failed_when: verify_ports.stdout | length > 0

    - name: Write the token to the journal, as a careless program would
      ansible.builtin.command:
        cmd: systemd-cat
        stdin: the token is {{ verify_token }}
      changed_when: true

    - name: Read the journal
      ansible.builtin.shell: journalctl --sync && journalctl --merge --output json --output-fields _BOOT_ID
      register: verify_journal
      changed_when: false
      no_log: true # thousands of entries

    - name: Write the last entries
      ansible.builtin.include_tasks: tasks/write.yml
      vars: {words: at the end}

    - name: Wait for them
      ansible.builtin.include_tasks: tasks/wait.yml
      vars: {words: at the end}

    - name: Check that each entry is stored once in the host's stream, with tokens redacted
      ansible.builtin.assert:
        that:
          - verify_entries | map(attribute='_BOOT_ID') | unique | length == 2
          - verify_lost == []
          - listed.objects | rejectattr('id', 'match', replicad_journal_stream ~ ':') == []
          - verify_posted | unique(case_sensitive=true) | length == verify_posted | length
          - verify_texts | select('search', '"MESSAGE":"before the reboot"') | length == 300
          - verify_texts | select('search', 'rpcd_[A-Za-z0-9]') | length == 0
          - verify_texts | select('search', 'the token is .token.') | length > 0
        fail_msg: "{{ verify_posted | length }} records; lost: {{ verify_lost[:10] }}"
        success_msg: "{{ verify_entries | length }} entries are among {{ verify_posted | length }} records"
      vars:
        verify_entries: "{{ verify_journal.stdout_lines | map('from_json') }}"
        verify_texts: "{{ listed.objects | map(attribute='text') }}"
        verify_posted: "{{ verify_texts | map('from_json') | map(attribute='__CURSOR') }}"
        verify_lost: "{{ verify_entries | map(attribute='__CURSOR') | difference(verify_posted) }}"

    - name: Check that the token has no read access
      ansible.builtin.uri:
        url: https://{{ hostvars['log-1'].ansible_host }}:8443/v1/records
        headers:
          Authorization: Bearer {{ verify_token }}
        ca_path: "{{ replicad_fleet_dir }}/ca.crt"
        use_proxy: false
        status_code: 403
      delegate_to: localhost

- name: Store only warnings in the journal
  hosts: web-1:web-2
  gather_facts: false
  tasks:
    - name: Configure journald, and wait for a mark that it stores # noqa: command-instead-of-module
      ansible.builtin.shell: |
        set -e
        echo MaxLevelStore=warning >>/etc/systemd/journald.conf
        systemctl restart systemd-journald
        systemctl restart systemd-journal-upload
        timeout 20 sh -c 'until journalctl --identifier replicad-mark --priority warning --grep MARK; do sleep 0.2; done'
      changed_when: true

    - name: Check that the test lines arrive
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
