---
- name: Check that each fault stops the heartbeats
  hosts: log-3
  gather_facts: false
  vars:
    cli: AUTH_TOKEN={{ lab_token }} replicad-cli
    upload_state: /var/lib/private/systemd/journal-upload/state
  tasks:
    - name: Read a node's certificate
      ansible.builtin.slurp:
        src: /etc/replicad/tls.crt
      register: certificate

    - name: Create a copy that expires soon
      ansible.builtin.command:
        argv: ["{{ lab_python }}", "{{ playbook_dir }}/files/expiring.py", "{{ lab_dir }}/three/ca.key"]
        stdin: "{{ certificate.content | b64decode }}"
      delegate_to: localhost
      register: expiring
      changed_when: false

    - name: Cause and repair the faults
      ansible.builtin.include_tasks: tasks/fault.yml
      loop_control:
        loop_var: fault
        label: "{{ fault.name }}"
      loop:
        - name: a lost node
          host: log-2
          cause: systemctl stop replicad
          sender: log-1
          reason: log-2 is unreachable
          repair: systemctl start replicad
        - name: a dead gateway
          host: log-2
          cause: systemctl stop replicad-gateway
          sender: log-1
          reason: gateway 198.18.45.12:8443 is not ready
          repair: systemctl start replicad-gateway
        - name: an expiring certificate
          host: log-3
          cause: echo '{{ expiring.stdout }}' >/etc/replicad/tls.crt && systemctl reload replicad
          sender: log-1
          reason: log-3 .* certificate expires in
          repair: echo {{ certificate.content }} | base64 -d >/etc/replicad/tls.crt && systemctl reload replicad
        - name: a low disk
          host: solo
          cause: fallocate --length $(($(df --output=avail /srv/disk | tail -n 1) - 95000))K /srv/disk/filler
          sender: solo
          reason: less than 10% of its disk is free
          repair: rm /srv/disk/filler
        - name: a stalled archiver
          host: solo
          cause: systemctl kill --signal=STOP replicad-archive && {{ cli }} consumers reset archive --warn-after 5s
          sender: solo
          reason: consumer archive is late
          repair: "{{ cli }} consumers reset archive --warn-after 3h && systemctl restart replicad-archive"
        - name: a failing authority
          host: log-3
          cause: mv /srv/tsa/tsa.key /srv
          sender: solo
          reason: no outside timestamp for
          repair: mv /srv/tsa.key /srv/tsa
        - name: a skewed clock
          host: solo
          cause: touch /srv/slow && systemctl restart replicad
          sender: solo
          reason: its clock is .* behind the timestamp authority
          repair: rm /srv/slow && systemctl restart replicad
        - name: an emptied archive
          host: solo
          cause: touch /srv/hasty && systemctl restart replicad && mkdir /srv/lost && mv /var/lib/replicad-archive/* /srv/lost
          sender: solo
          reason: archiver of consumer archive has been failing .* does not contain
          repair: mv /srv/lost/* /var/lib/replicad-archive && systemctl restart replicad-archive
        - name: a stuck journal uploader
          host: solo
          cause: >-
            systemctl stop systemd-journal-upload && cp {{ upload_state }} /srv/state &&
            echo LAST_CURSOR=damaged >{{ upload_state }} && systemctl start systemd-journal-upload
          sender: solo
          check: senders
          reason: nothing has arrived from journal-solo
          repair: >-
            journalctl -u systemd-journal-upload --grep 'Failed to seek to cursor' && rm /srv/hasty &&
            systemctl stop systemd-journal-upload && cat /srv/state >{{ upload_state }} &&
            systemctl restart replicad systemd-journal-upload

    - name: Check that an auditor's failed check sends no heartbeat
      ansible.builtin.shell: |
        set -e
        systemctl stop replicad-checkpoint
        mv /etc/replicad-checkpoint/policy /srv
        truncate --size=0 /srv/requests
        if systemctl start replicad-checkpoint || grep check=auditor /srv/requests; then exit 1; fi
        mv /srv/policy /etc/replicad-checkpoint
      changed_when: true

    - name: Check that a failed archive check exports the series for its alerts
      ansible.builtin.shell: |
        set -e
        echo invalid >/var/lib/replicad-archive-verify/invalid.policy
        if systemctl start replicad-archive-verify; then exit 1; fi
        rm /var/lib/replicad-archive-verify/invalid.policy
        python3 -c 'from urllib.request import urlretrieve; urlretrieve("http://localhost:9100/metrics", "/srv/metrics")'
        grep '^node_systemd_unit_state{name="replicad-archive-verify.service",state="failed".* 1$' /srv/metrics
        grep '^node_systemd_unit_state{name="replicad-archive-verify.timer",state="active".* 1$' /srv/metrics
      delegate_to: solo
      changed_when: true

    - name: Check that it sent no heartbeat
      ansible.builtin.shell: "! grep check=archive /srv/requests"
      changed_when: false
