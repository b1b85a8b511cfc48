---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check the erasure from the previous release
  ansible.builtin.import_playbook: ../shared/verify_erased.yml

- name: Check that a second deploy changes nothing
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Deploy, which posts a new message
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Deploy again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: deploy

    - name: Check that nothing has changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Check the upgraded gateway
  hosts: replicad_gateways
  gather_facts: false
  tasks:
    - name: Check the package version
      ansible.builtin.command: dpkg-query --show --showformat=${Version} replicad-gateway
      register: verify_gateway
      changed_when: false
      failed_when: verify_gateway.stdout != versions.new ~ '.1'

    - name: Read the status through the gateway
      ansible.builtin.uri:
        url: https://{{ ansible_host }}:8443/v1/status
        headers:
          Authorization: Bearer {{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}
        ca_path: /etc/replicad-gateway/ca.crt
        use_proxy: false

- name: Check that every numbered line was stored exactly once
  hosts: web-1
  gather_facts: false
  tasks:
    # The first start may only wait for a run that began before the last line was written.
    - name: Stop logging, and import the rest # noqa: command-instead-of-module
      ansible.builtin.shell: |
        set -e
        systemctl stop numbers
        systemctl start replicad-import@files
        systemctl start replicad-import@files
      changed_when: true

    - name: Read the lines
      ansible.builtin.command: "{{ item }}"
      loop: [cat /srv/logs/app.log, journalctl --identifier numbers --output cat]
      register: verify_sources
      changed_when: false

    - name: Compare them with the log
      replicad.cluster.cli:
        arguments: "{{ ['list'] + selections[index] }}"
        addresses: "{{ load_addresses }}"
        token: "{{ lab_token }}"
        read_only: true
      delegate_to: log-1
      vars:
        selections: [[--stream, files], [--stream, journal, "SYSLOG_IDENTIFIER:numbers"]]
        written: "{{ verify_sources.results[index].stdout | regex_findall('line [0-9]+') }}"
      loop: [file, journal]
      loop_control:
        index_var: index
      register: verify_lines
      until: written | length > 100 and verify_lines.objects | map(attribute='text') | map('regex_search', 'line [0-9]+') == written
      retries: 30
      delay: 2

- name: Check that the archive continues across the upgrade
  ansible.builtin.import_playbook: ../shared/verify_archive.yml

- name: Verify the logs
  hosts: replicad
  gather_facts: false
  serial: 1
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
