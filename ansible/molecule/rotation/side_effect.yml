---
- name: Start a client
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Start a client
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

- name: Interrupt a rotation of the signing keys
  hosts: log-2
  gather_facts: false
  tasks:
    - name: Create the drop-in directory
      ansible.builtin.file:
        path: /run/systemd/system/replicad.service.d
        state: directory
        mode: "0755"

    - name: Make the next start of the daemon fail
      ansible.builtin.copy:
        content: |
          [Service]
          ExecStart=
          ExecStart=/bin/sh -c 'echo "it has a fault" >&2; exit 3'
        dest: /run/systemd/system/replicad.service.d/fault.conf
        mode: "0644"

    - name: Reload systemd
      ansible.builtin.systemd_service:
        daemon_reload: true

    - name: Rotate all keys
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_keys
        playbook_fails: true

    - name: Check that the failed node is named
      ansible.builtin.assert:
        that: "'Failed to update log-2; the remaining nodes were not changed' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Repair the unit
      ansible.builtin.file:
        path: /run/systemd/system/replicad.service.d/fault.conf
        state: absent

- name: Finish the interrupted rotation
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Run rotate_keys again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_keys

    - name: Check that the interrupted rotation was continued
      ansible.builtin.assert:
        that: "'finishing the interrupted rotation' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Check that each node has a new key and that the old key has an end offset
      ansible.builtin.assert:
        that:
          - kept.former_keys | length == 1
          - kept.former_keys[0].until is defined
          - kept.former_keys[0].public_key != kept.public_key
          - kept.rotating is not defined
        fail_msg: "{{ kept | to_json }}"
        quiet: true
      vars:
        kept: "{{ replicad_fleet_dir | replicad.cluster.fleet_node(name) }}"
      loop: "{{ groups['replicad'] }}"
      loop_control:
        loop_var: name

    - name: Rotate the key of one node
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_keys
        playbook_arguments: [--extra-vars=node=log-3]

- name: Renew the certificates
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Keep a copy of the current files
      ansible.builtin.command: cp -pr /etc/replicad /root/before
      changed_when: true

    - name: Read the process ID
      ansible.builtin.systemd_service:
        name: replicad
      register: before

    - name: Renew, and kill the run between two nodes
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_killed_at: Replace the key and the certificate together
        playbook_killed_time: 2

    - name: Renew
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs

    - name: Read the process ID again
      ansible.builtin.systemd_service:
        name: replicad
      register: after

    - name: Check that the node was not restarted
      ansible.builtin.assert:
        that: after.status.MainPID == before.status.MainPID
        quiet: true

    - name: Check that the key and the certificate are new and the CA is the same
      ansible.builtin.command: cmp /root/before/{{ item }} /etc/replicad/{{ item }}
      loop: [tls.key, tls.crt, ca.crt]
      changed_when: false
      register: compared
      failed_when: compared.rc != (0 if item == 'ca.crt' else 1)

- name: Replace the CA
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Start with the last stage
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=drop]
        playbook_fails: true

    - name: Check that it is rejected
      ansible.builtin.assert:
        that: "'no new CA exists yet. Set it to trust' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run the trust stage, and kill the run between two nodes
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=trust]
        playbook_killed_at: Install the CA certificate
        playbook_killed_time: 2

    - name: Run the trust stage
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=trust]

    - name: Check that no post failed
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

    - name: Start a client that trusts both CAs
      ansible.builtin.include_tasks: ../shared/tasks/load_start.yml

    - name: Run the issue stage, and kill the run between two nodes
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=issue]
        playbook_killed_at: Replace the key and the certificate together
        playbook_killed_time: 2

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Run the issue stage
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=issue]

    - name: Run the drop stage, and kill the run between two nodes
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=drop]
        playbook_killed_at: Install the CA certificate
        playbook_killed_time: 2

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Run the drop stage
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: rotate_certs
        playbook_arguments: [--extra-vars=replicad_pki_ca_stage=drop]

    - name: Check that posts continue
      ansible.builtin.include_tasks: ../shared/tasks/load_continues.yml

    - name: Check that no post failed and every acknowledged post is in every log exactly once
      ansible.builtin.include_tasks: ../shared/tasks/load_stop.yml

- name: Check that old certificates are rejected
  hosts: log-3
  gather_facts: false
  vars:
    nodes: "{{ groups['replicad'] | map('extract', hostvars, 'ansible_host') }}"
    attempt: replicad-cli list --limit 1 --timeout 3s --output json
  tasks:
    - name: Check that certificates are accepted from the new CA but not from the old one
      ansible.builtin.command: "{{ attempt }} --address {{ item[0] }}:50152 --ca /etc/replicad/ca.crt"
      environment:
        REPLICAD_CERTIFICATE: "{{ item[1].directory }}/tls.crt"
        REPLICAD_KEY: "{{ item[1].directory }}/tls.key"
      loop: "{{ nodes | product([{'directory': '/root/before', 'rc': 7}, {'directory': '/etc/replicad', 'rc': 4}]) }}"
      changed_when: false
      register: stranger
      failed_when: stranger.rc != item[1].rc

    - name: Check that a client that trusts only the old CA does not connect
      ansible.builtin.command: "{{ attempt }} --address {{ item }}:50052 --ca /root/before/ca.crt"
      loop: "{{ nodes }}"
      changed_when: false
      register: stranger
      failed_when: stranger.rc != 7

- name: Run deploy again
  hosts: log-1
  gather_facts: false
  tasks:
    - name: Deploy
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true
