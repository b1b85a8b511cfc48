---
- name: Keep the rules in force despite a mistake, and stop the heartbeat with the timer
  hosts: watch
  gather_facts: false
  tasks:
    - name: Write invalid rules
      ansible.builtin.copy:
        content: "rules: {typo: {qeury: a}}"
        dest: "{{ lab_dir }}/invalid.yaml"
        mode: "0644"
      delegate_to: localhost

    - name: Deploy them
      ansible.builtin.include_tasks: tasks/deploy.yml
      vars:
        extra_vars: {replicad_rules: "{{ lab_dir }}/invalid.yaml"}
        playbook_fails: true
        expected_texts: ["rules.typo.qeury: no such key"]

    - name: Check that a pass still works, and that no heartbeat arrives without the timer
      ansible.builtin.shell: |
        set -e
        grep unknown-user /etc/replicad-rules/rules.yaml
        systemctl stop replicad-rules.timer
        systemctl start replicad-rules.service
        truncate --size=0 /srv/requests
        sleep 65
        test ! -s /srv/requests
      changed_when: true
