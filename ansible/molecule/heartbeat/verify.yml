---
- name: Check that a dead receiver affects nothing else
  hosts: solo
  gather_facts: false
  tasks:
    - name: Stop the receiver, and run the auditor's check # noqa: command-instead-of-module
      ansible.builtin.shell: systemctl stop receiver && systemctl restart replicad-checkpoint
      delegate_to: log-3
      changed_when: true

    - name: Discard the heartbeat's token
      ansible.builtin.command:
        argv: [mv, "{{ replicad_fleet_dir }}/heartbeat.token", "{{ lab_dir }}/old.token"]
      delegate_to: localhost
      changed_when: true

    - name: Deploy a new token
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        expected_texts: [WARNING - no heartbeat was sent]

    - name: Post, verify the archive, and check what the old and new tokens permit
      ansible.builtin.shell: |
        set -ex
        AUTH_TOKEN={{ lab_token }} replicad-cli post unaffected
        systemctl start replicad-archive-verify
        journalctl -u replicad-heartbeat --grep 'heartbeat not delivered: Connection refused'
        is_denied() { "$@" && return 1; [ $? = 4 ]; }
        is_denied env AUTH_TOKEN={{ lookup('ansible.builtin.file', lab_dir ~ '/old.token') }} replicad-cli status
        export $(grep ^AUTH_TOKEN /etc/replicad-heartbeat/environment)
        replicad-cli status --strict
        is_denied replicad-cli list
      changed_when: true

- name: Check that the URLs are secret
  hosts: all
  gather_facts: false
  tasks:
    - name: Search the journal, the units and the files that others can read
      ansible.builtin.shell: |
        set -e
        journalctl --output=export >/srv/visible
        systemctl show --all 'replicad*' >>/srv/visible
        find /etc /run/systemd /var/log -type f -perm /044 -exec cat {} + >>/srv/visible
        ! grep --text "$SECRET" /srv/visible
      environment:
        SECRET: "{{ secret }}"
      changed_when: false

- name: Remove the heartbeats
  hosts: solo:log-1
  gather_facts: false
  tasks:
    - name: Deploy the single node without a URL
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: deploy
        extra_vars: {replicad_heartbeat_url: "", replicad_senders_heartbeat_url: ""}
        expected_texts: ["Tokens revoked by this run: heartbeat-timer"]

    - name: Decommission the other cluster
      ansible.builtin.include_tasks: tasks/run.yml
      vars:
        playbook: decommission
        fleet: three
        extra_vars: {replicad_decommission_confirm: replicad}

    - name: Check that the timer and its secrets are gone
      ansible.builtin.shell: test ! -e /etc/replicad-heartbeat && ! systemctl is-active replicad-heartbeat.timer
      changed_when: false
