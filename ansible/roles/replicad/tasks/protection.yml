---
- name: Read the result of the last timestamp request
  ansible.builtin.import_tasks: status.yml
  become: true
  when: replicad_timestamp_urls != [] and not ansible_check_mode

- name: Show how the log is protected against rewrites
  ansible.builtin.debug:
    msg: |-
      {% if replicad_timestamp_urls %}
      {{ replicad_status.master | default({}) | replicad.cluster.timestamp_note }}
      {% elif not replicad_has_auditor_token %}
      NOT PROTECTED - anyone with root on the nodes can rewrite the log undetected, because this inventory has set up
      neither outside timestamps nor an auditor host. Set replicad_timestamp_urls (docs/operate/timestamps.md), or add
      a host to replicad_auditors (docs/operate/fleet.md).
      {% endif %}
      {% if replicad_has_auditor_token %}
      To update or test the auditor hosts, run replicad.cluster.auditors.
      {% elif replicad_auditor_hosts %}
      The auditor hosts are not set up yet. Run replicad.cluster.auditors.
      {% endif %}
  run_once: true
