---
- name: Count real logins and sudo commands, but not forged ones
  hosts: replicad_journals
  gather_facts: false
  any_errors_fatal: true
  vars:
    own_records: "--author=journal-{{ inventory_hostname }}"
  module_defaults:
    replicad.cluster.cli:
      addresses: [localhost:50052]
      token: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}"
      read_only: true
  tasks:
    - name: Fail logins, run sudo and forge messages
      ansible.builtin.script: files/attempts.sh
      changed_when: true

    - name: Write entries
      ansible.builtin.include_tasks: tasks/write.yml
      vars: {words: after the attempts}

    - name: Wait for them
      ansible.builtin.include_tasks: tasks/wait.yml
      vars: {words: after the attempts}

    - name: Compare the counts with the attempts
      replicad.cluster.cli:
        arguments: "{{ ['count'] + item.arguments }}"
      delegate_to: log-1
      register: counted
      failed_when: dict(rows | map(attribute='values') | map('join', ' ') | zip(rows | map(attribute='count'))) != item.expected
      vars:
        rows: "{{ counted.objects[0].rows }}"
      loop:
        - arguments: ["event.action:ssh_login event.outcome:failure", --by, source.ip, --top, "10"]
          expected: {127.0.0.2: 6, 127.0.0.3: 3} # from all three hosts
        - arguments: ["event.action:sudo USER:root", --by, user.name, --by, event.outcome, "{{ own_records }}"]
          expected: {mira success: 1, bo failure: 1}
        # The forged messages must have arrived, or their absence above would prove nothing.
        - arguments: ["forged NOT _UID:0 NOT event.action:*", --by, SYSLOG_IDENTIFIER, --by, _COMM, "{{ own_records }}"]
          expected: {sshd logger: 1, sshd sshd: 1, sudo logger: 1, sudo sudo: 1}
