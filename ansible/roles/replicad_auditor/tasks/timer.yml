---
- name: Copy the CA certificate
  ansible.builtin.copy:
    src: "{{ replicad_fleet_dir }}/ca.crt"
    dest: /etc/replicad-checkpoint/ca.crt
    mode: "0644"

- name: Write the token and the heartbeat URL
  ansible.builtin.copy:
    content: |
      AUTH_TOKEN={{ replicad_auditor_token }}
      {% if replicad_auditor_heartbeat_url %}
      REPLICAD_HEARTBEAT_URL={{ replicad_auditor_heartbeat_url | quote }}
      {% endif %}
    dest: /etc/replicad-checkpoint/token.env
    mode: "0600"
  no_log: true

- name: Fetch the cluster's policy
  replicad.cluster.cli:
    arguments: [policy]
    addresses: "{{ _replicad_addresses }}"
    ca: /etc/replicad-checkpoint/ca.crt
    token: "{{ replicad_auditor_token }}"
    read_only: true
    success_codes: [0]
  register: replicad_auditor_policy

- name: Write the policy and the settings
  replicad.cluster.auditor:
    addresses: "{{ _replicad_addresses }}"
    policy: "{{ replicad_auditor_policy.objects[0].policy }}"
    keep: "{{ replicad_auditor_keep }}"
    erased: "{{ replicad_auditor_erased | string }}"
    accept: "{{ replicad_auditor_accept }}"
  register: replicad_auditor_settings

- name: Show the differences from the host's policy and settings
  ansible.builtin.debug:
    msg: "{{ replicad_auditor_settings.notes }}"
  when: replicad_auditor_settings.notes != []

- name: Run the check and start the timer
  block:
    # A check that is already running may have read the old settings.
    - name: Check the log now
      ansible.builtin.systemd_service:
        name: replicad-checkpoint.service
        state: restarted
      changed_when: false
  rescue:
    - name: Read the check's output
      ansible.builtin.command: journalctl --unit=replicad-checkpoint --lines=10 --output=cat --quiet
      changed_when: false
      register: replicad_auditor_journal

    - name: Report the failed check
      ansible.builtin.fail:
        msg: |
          The log did not pass the check on {{ inventory_hostname }}. See docs/use/auditor.md for the exit codes.
          {{ replicad_auditor_journal.stdout }}
          {% for note in replicad_auditor_settings.notes %}
          {{ note }}
          {% endfor %}
  always:
    - name: Start the timer
      ansible.builtin.systemd_service:
        name: replicad-checkpoint.timer
        enabled: true
        state: started
