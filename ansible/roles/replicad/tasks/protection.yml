---
- name: Read the result of the last timestamp request
  ansible.builtin.import_tasks: status.yml
  become: true
  when: replicad_timestamp_urls != [] and not ansible_check_mode

- name: Show how the log is protected, and what is missing
  ansible.builtin.debug:
    msg: |-
      {{ groups | replicad.cluster.expiry_note(hostvars, _replicad_ca) }}
      {% if replicad_timestamp_urls %}
      {{ replicad_status.master | default({}) | replicad.cluster.timestamp_note }}
      {% endif %}
      {% if _replicad_has_auditor_token %}
      To update or test the auditor hosts, run replicad.cluster.auditors.
      {% elif _replicad_auditor_hosts %}
      The auditor hosts are not set up yet. Run replicad.cluster.auditors.
      {% endif %}
      {% if _replicad_missing %}
      MISSING from this inventory (see docs/tutorial.md):
      {% endif %}
      {% for line in _replicad_missing %}
      - {{ line }}
      {% endfor %}
  run_once: true
  vars:
    _replicad_missing: >-
      {{ groups | replicad.cluster.missing_safeguards(
           hostvars, timestamps=replicad_timestamp_urls, retention=replicad_retention,
           heartbeat=replicad_heartbeat_url | default(''), auditor=_replicad_has_auditor_token) }}
