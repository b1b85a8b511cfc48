---
- name: Query authentication events
  ansible.builtin.import_playbook: authentication.yml

- name: Enroll a host without apt
  ansible.builtin.import_playbook: without_apt.yml

- name: Check idempotence and replace a token
  hosts: replicad_journals
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run the playbook again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing has changed
      ansible.builtin.assert:
        that: played.changes | sum == 0
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run the playbook with a misspelled key in another token's entry
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        mistyped: {replicad_tokens: [{name: anna, roles: [reader], certificate: anna, stream: [billing]}]}
        playbook: deploy
        playbook_arguments: ["--extra-vars={{ mistyped | to_json }}"]
        playbook_fails: true

    - name: Check that the entry was rejected
      ansible.builtin.assert:
        that:
          - "'anna in replicad_tokens has an unknown key stream' in played.words"
          - played.changes | sum == 0
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Delete the token of web-1
      ansible.builtin.file:
        path: "{{ replicad_fleet_dir }}/journals/journal-web-1.token"
        state: absent
      delegate_to: localhost
      run_once: true

    - name: Run the tokens playbook without that file
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: tokens
        playbook_fails: true

    - name: Check that the token was not revoked
      ansible.builtin.assert:
        that:
          - "'would revoke journal-web-1' in played.words"
          - played.changes | sum == 0
          - (replicad_fleet_dir ~ '/archiver.secret') is not exists # writing the tokens must not create it
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run the playbook without the node
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--limit=web-1"]
        playbook_fails: true

    - name: Check that the skipped node is reported
      ansible.builtin.assert:
        that: "'This run changes tokens, but excludes log-1' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Make web-1 forget what it has sent  # noqa: command-instead-of-module
      ansible.builtin.shell: systemctl stop systemd-journal-upload && rm /var/lib/private/systemd/journal-upload/state
      when: inventory_hostname == 'web-1'
      changed_when: true

    - name: Run the playbook for the new token
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--limit=web-1,replicad"]

    - name: Check that a run without the node says what it has left out
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_arguments: ["--limit=web-1"]
        expected_texts: ["This run excludes log-1", "was not checked, because this run includes no node"]

- name: Send to a node whose disk is full
  hosts: replicad_journals
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Set the disk reserve higher than the disk size
      ansible.builtin.shell: >-
        echo 'limits: {disk_reserve: 1000GiB}' >>/etc/replicad.yaml && systemctl restart --no-block replicad
      when: inventory_hostname == 'log-1'
      changed_when: true

    - name: Wait until the node rejects posts
      ansible.builtin.uri:
        url: http://127.0.0.1:9469/readyz
        status_code: 503
        use_proxy: false
      when: inventory_hostname == 'log-1'
      register: ready
      until: ready is succeeded
      retries: 30
      delay: 1

    - name: Write entries
      ansible.builtin.include_tasks: tasks/write.yml
      vars: {words: while the disk is full}

    - name: Wait until the gateway has given up on an upload
      ansible.builtin.command: journalctl --quiet --unit replicad-gateway --grep 'source_refused.*reason=cluster'
      when: inventory_hostname == 'log-1'
      register: refused
      until: refused is succeeded
      retries: 40
      delay: 5
      changed_when: false

    - name: Free the disk  # noqa: command-instead-of-module
      ansible.builtin.shell: sed -i /disk_reserve/d /etc/replicad.yaml && systemctl restart --no-block replicad
      when: inventory_hostname == 'log-1'
      changed_when: true

    - name: Wait for the entries
      ansible.builtin.include_tasks: tasks/wait.yml
      vars: {words: while the disk is full}

- name: Reboot while the gateway is down for five minutes
  hosts: replicad_journals
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Stop the gateway
      ansible.builtin.systemd_service:
        name: replicad-gateway
        state: stopped
        enabled: false
      when: inventory_hostname == 'log-1'

    - name: Write entries
      ansible.builtin.include_tasks: tasks/write.yml
      vars: {words: before the reboot}

    - name: Reboot
      ansible.builtin.include_tasks: ../shared/tasks/reboot.yml

    - name: Write entries
      ansible.builtin.include_tasks: tasks/write.yml
      vars: {words: after the reboot}

    - name: Keep the gateway down well beyond systemd's default restart limit
      ansible.builtin.pause:
        minutes: 5

    - name: Start the gateway
      ansible.builtin.systemd_service:
        name: replicad-gateway
        state: started
        enabled: true
      when: inventory_hostname == 'log-1'
