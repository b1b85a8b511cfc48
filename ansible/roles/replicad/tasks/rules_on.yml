---
- name: Check the rules' variables
  ansible.builtin.assert:
    that:
      - _replicad_rules_file is file
      - replicad_rules_environment.keys() | reject('match', '[A-Za-z_][A-Za-z0-9_]*$') | length == 0
    fail_msg: >-
      replicad_rules must name a file, such as the output of `replicad-cli rules starter`, and the keys of
      replicad_rules_environment must be names of environment variables. The path is {{ _replicad_rules_file }}
    quiet: true

- name: Report the rules timer in check mode
  ansible.builtin.debug:
    msg: would check the rules, their settings and replicad-rules.timer
  when: ansible_check_mode

- name: Set up the rules timer
  when: not ansible_check_mode
  module_defaults:
    replicad.cluster.cli:
      addresses: "{{ _replicad_addresses }}"
      token: "{{ replicad_operator_token }}"
      success_codes: [0]
  block:
    # The running rules stay in force if the new ones are invalid, so their settings must stay too.
    - name: Check and write the rules
      replicad.cluster.service:
        files:
          - dest: /etc/replicad-rules/checked
            secret: "{{ lookup('ansible.builtin.template', 'rules.j2') }}"
            mode: "0600"
          - dest: /etc/replicad-rules/rules.yaml
            content: "{{ lookup('ansible.builtin.file', _replicad_rules_file, rstrip=false) }}"
            check: [sh, -ac, '. /etc/replicad-rules/checked && exec replicad-cli rules test --check "$0"']
          - dest: /etc/replicad-rules/ca.crt
            content: "{{ _replicad_ca }}"
          - dest: /etc/replicad-rules/environment
            secret: "{{ lookup('ansible.builtin.template', 'rules.j2') }}"
            mode: "0600"
            check: [sh, -ac, '. "$0" && exec replicad-cli rules test --check /etc/replicad-rules/rules.yaml']

    - name: Install the CAs for the receivers
      ansible.builtin.include_tasks: install_system.yml
      vars:
        replicad_system_packages: [ca-certificates]
      when: replicad_rules_heartbeat_url is match('https') or replicad_rules_environment != {}

    - name: List the consumers
      replicad.cluster.cli:
        arguments: [consumers]
        read_only: true
      register: _replicad_consumers

    - name: Give the runner its consumer
      replicad.cluster.cli:
        arguments: >-
          {{ ['consumers'] + (['reset', 'rules'] if _replicad_owners else ['add', 'rules', '--from=end']) + ['--owner=rules-runner'] }}
      vars:
        _replicad_owners: "{{ _replicad_consumers.objects | selectattr('name', 'eq', 'rules') | map(attribute='owner') }}"
      when: _replicad_owners != ['rules-runner']

    - name: Start the timer
      replicad.cluster.service:
        name: replicad-rules.timer
        files: []

    # A receiver's outage must not fail a deployment or a recovery. Retry, because a node may have just restarted.
    - name: Make a pass
      ansible.builtin.command: systemctl start replicad-rules.service # noqa: command-instead-of-module
      register: _replicad_rules_pass
      until: _replicad_rules_pass.rc == 0
      retries: 2
      delay: 3
      changed_when: false
      ignore_errors: true

    - name: Remember a failed pass
      ansible.builtin.set_fact:
        _replicad_warnings: >-
          {{ _replicad_warnings | default([])
             + ['A pass of the rules has failed. See journalctl -u replicad-rules on ' ~ inventory_hostname] }}
      when: _replicad_rules_pass.rc != 0
