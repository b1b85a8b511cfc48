---
- name: Check the status of a healthy cluster
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Run status
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: status

    - name: Check that no problem is reported and nothing was changed
      ansible.builtin.assert:
        that:
          - "'no problems found' in played.words"
          - played.changes | max == 0
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Check rollback detection
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Read the rolled_back events from the journal
      ansible.builtin.command: journalctl --quiet --output=cat MESSAGE_ID=09ac1727fa27459ea12b502938525876
      changed_when: false
      register: verify_rollbacks

    - name: Check that only the restored node reported a rollback
      ansible.builtin.assert:
        that: verify_rollbacks.stdout_lines | length == (1 if inventory_hostname == 'log-2' else 0)
        fail_msg: "The journal contains: {{ verify_rollbacks.stdout_lines }}"
        quiet: true

- name: Check that there is no firewall unless it is enabled
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Look for the firewall unit
      ansible.builtin.stat:
        path: /etc/systemd/system/replicad-firewall.service
      register: verify_firewall
      failed_when: verify_firewall.stat.exists

- name: Verify the logs
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml

- name: Decommission the cluster
  hosts: replicad_master
  gather_facts: false
  tasks:
    - name: Run decommission with a wrong confirmation
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--extra-vars=replicad_decommission_confirm=yes]
        playbook_fails: true

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: "'Nothing was changed: the confirmation is yes' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run decommission, and check that the command to purge the hosts repeats the limit
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: [--limit=replicad, "--extra-vars=replicad_decommission_confirm={{ replicad_cluster | default('replicad') }}"]
        expected_texts: [decommission --limit replicad -e replicad_decommission_purge=]

    - name: Check that every node was removed and its log kept
      ansible.builtin.assert:
        that:
          - played.changes | length == 3 and played.changes | min > 0
          - "'Its host still has the log in /var/lib/replicad' in played.words"
        fail_msg: "{{ played.text }}"
        quiet: true

    - name: Run decommission again
      ansible.builtin.include_tasks: ../shared/tasks/playbook.yml
      vars:
        playbook: decommission
        playbook_arguments: ["--extra-vars=replicad_decommission_confirm={{ replicad_cluster | default('replicad') }}"]

    - name: Check that nothing was changed
      ansible.builtin.assert:
        that: played.changes == [0, 0, 0]
        fail_msg: "{{ played.text }}"
        quiet: true

- name: Check what is left on the hosts
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Look for the daemon
      ansible.builtin.stat:
        path: /usr/bin/replicad
      register: verify_program

    - name: Check that the log, the key and the configuration are there
      ansible.builtin.command: stat /var/lib/replicad/log.db /etc/replicad/node.key /etc/replicad.yaml
      changed_when: false

    - name: Check that the daemon is removed
      ansible.builtin.assert:
        that: not verify_program.stat.exists
        quiet: true
