---
- name: Report the heartbeat timer in check mode
  ansible.builtin.debug:
    msg: would check the settings and replicad-heartbeat.timer
  when: ansible_check_mode

- name: Report gateways that cannot be checked
  ansible.builtin.debug:
    msg: >-
      WARNING - heartbeats do not cover the gateway on {{ _replicad_unchecked | join(', ') }}, which listens on a loopback
      address. Add its proxy's URL to replicad_heartbeat_gateways
  vars:
    _replicad_unchecked: >-
      {{ _replicad_heartbeat_gateways | dict2items | rejectattr('value') | map(attribute='key')
         | reject('in', replicad_heartbeat_gateways) }}
  when: _replicad_unchecked != []

# The receiver reports missing heartbeats, so no failure here needs to stop a deployment or a restore.
- name: Set up the heartbeat timer
  when: not ansible_check_mode
  block:
    - name: Write the heartbeat's settings, and start its timer
      replicad.cluster.service:
        name: replicad-heartbeat.timer
        files:
          - dest: /etc/replicad-heartbeat/ca.crt
            content: "{{ _replicad_ca }}"
          - dest: /etc/replicad-heartbeat/environment
            secret: "{{ lookup('ansible.builtin.template', 'heartbeat.j2') }}"
            mode: "0600"

    - name: Install the CAs for the receiver
      ansible.builtin.include_tasks: install_system.yml
      vars:
        replicad_system_packages: [ca-certificates]
      when: replicad_heartbeat_url is match('https') or replicad_senders_heartbeat_url is match('https')

    # Retry, because a node may have just restarted.
    - name: Send a heartbeat
      ansible.builtin.systemd_service:
        name: replicad-heartbeat.service
        state: started
      register: _replicad_heartbeat_sent
      until: _replicad_heartbeat_sent is succeeded
      retries: 2
      delay: 3
      changed_when: false
  rescue:
    - name: Report the missing heartbeat
      ansible.builtin.debug:
        msg: >-
          WARNING - no heartbeat was sent: {{ ansible_failed_result.msg | default('') }}
          See journalctl -u replicad-heartbeat on
          {{ inventory_hostname }}. If the timer or its token is missing, run replicad.cluster.upgrade and then deploy
