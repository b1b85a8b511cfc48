---
- name: Lengthen the certificates under load, then replace a host
  hosts: log-1
  gather_facts: false
  vars:
    fleet: replaced
    lab_host: log-3
    keys_file: "{{ replicad_fleet_dir }}/tls-keys.yml"
  tasks:
    - name: Delete the list, which release 0.7 did not keep
      ansible.builtin.file:
        path: "{{ keys_file }}"
        state: absent
      delegate_to: localhost

    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Upgrade
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: upgrade

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Check the lifetimes, and that the old keys are revoked
      ansible.builtin.shell: |
        set -ex
        cd /etc/replicad
        test "$(openssl x509 -noout -enddate -in tls.crt)" = "$(openssl x509 -noout -enddate -in ca.crt)"
        openssl x509 -checkend $((824 * 86400)) -in ../replicad-gateway/tls.crt
        test "$(grep -c '^- sha256:' /etc/replicad.yaml)" = 3
      delegate_to: log-3
      changed_when: false

    - name: Lose a host
      ansible.builtin.include_tasks: ../shared/tasks/power_off.yml

    - name: Replace it
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      loop: [remove_worker, deploy]
      loop_control:
        loop_var: playbook
      vars:
        playbook_inventories: "{{ fleet_inventories }}"
        playbook_arguments: ["--extra-vars={{ 'replicad_reinstate' if playbook == 'deploy' else 'worker' }}=log-3"]

    - name: Check that the journal arrives through the new host's gateway
      ansible.builtin.shell: logger moved && replicad-cli list --author journal-log-2 moved
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      delegate_to: log-2
      register: arrived
      until: "'moved' in arrived.stdout"
      retries: 30
      delay: 1
      changed_when: false

    - name: Lose the list again
      ansible.builtin.file:
        path: "{{ keys_file }}"
        state: absent
      delegate_to: localhost

    - name: Deploy without it
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_inventories: "{{ fleet_inventories }}"
        expected_texts: [(the gateway on log-3)]

    - name: Check that the list was rebuilt
      ansible.builtin.assert:
        that: (lookup('ansible.builtin.file', keys_file) | from_yaml).revoked | length == 4
        quiet: true

- name: Bring the old host back
  hosts: log-3
  gather_facts: false
  tasks:
    - name: Boot it
      ansible.builtin.include_tasks: ../shared/tasks/boot.yml

    - name: Wait until its peers have rejected it
      ansible.builtin.command: journalctl --boot --unit=replicad --grep=revoked_tls_keys
      register: rejected
      until: rejected is succeeded
      retries: 60
      delay: 1
      changed_when: false

    # Of two instances of a node, the cluster stops the younger.
    - name: Restart the replacement, and post to all nodes # noqa: command-instead-of-module
      ansible.builtin.shell: systemctl restart replicad && replicad-cli post --write-concern all --timeout 60s classified
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      delegate_to: spare
      changed_when: true

    - name: Check that an outdated inventory does not readmit the old host
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy
        playbook_fails: true
        unchanged: true
        expected_texts: [The TLS key on log-3 has been revoked]

    - name: Check that the old host has not received the record
      ansible.builtin.command: replicad-cli --address localhost:50052 --ca /etc/replicad/ca.crt list --level local
      environment:
        AUTH_TOKEN: "{{ lab_token }}"
      register: listed
      failed_when: "'deployed by Ansible' not in listed.stdout or 'classified' in listed.stdout"
      changed_when: false

    - name: Check that the old archiver's token is rejected
      ansible.builtin.shell: set -a; . /etc/replicad-archive/environment; replicad-cli --address 198.18.86.11:50052 list
      register: as_archiver
      failed_when: "'invalid token' not in as_archiver.stderr"
      changed_when: false

    - name: Check that the replacement is healthy # noqa: command-instead-of-module
      ansible.builtin.shell: systemctl is-active replicad && systemctl is-active replicad-archive && replicad-cli status
      delegate_to: spare
      changed_when: false
