---
- name: Deploy, and turn a failed login into a notification
  hosts: watch
  gather_facts: false
  tasks:
    - name: Deploy
      ansible.builtin.include_tasks: tasks/deploy.yml

    - name: Fail to log in
      ansible.builtin.command:
        argv: [ssh, -oBatchMode=yes, -oStrictHostKeyChecking=no, -oUserKnownHostsFile=/dev/null, "intruder@{{ ansible_host }}"]
      delegate_to: localhost
      register: login
      failed_when: "'Permission denied' not in login.stderr"
      changed_when: true

    - name: Wait for the timer's notification, and for the heartbeat after it
      ansible.builtin.wait_for:
        path: /srv/requests
        search_regex: (?s)user.name=intruder.*https://198.18.52.11:8443/#q=.*/heartbeat/
        timeout: 150
