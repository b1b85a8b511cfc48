---
- name: Wait until the cluster is healthy
  replicad.cluster.cluster_info:
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    wait_for: health
    timeout: 30
  run_once: true
  register: replicad_status
  when: not ansible_check_mode

- name: Remember any remaining problem
  ansible.builtin.set_fact:
    _replicad_warnings: "{{ _replicad_warnings | default([]) + [_replicad_verdict.summary ~ '; ' ~ _replicad_verdict.remedy] }}"
  vars:
    _replicad_verdict: "{{ replicad_status.master.verdict }}"
  when: not ansible_check_mode and _replicad_verdict.condition != 'ok'

- name: Show the client connection settings
  ansible.builtin.import_tasks: connect.yml

- name: Show the remaining steps
  ansible.builtin.debug:
    msg: |-
      The cluster accepts posts. Give your own clients the addresses above, and back up {{ replicad_fleet_dir }}.
      If a lost host held S3 credentials, client tokens or a heartbeat URL, replace them.
      {% if _replicad_has_new_history and groups['replicad_journals'] | default([]) %}
      The hosts can resend lost journal entries, but this also brings back erased entries that are no longer in the log:
        ansible-playbook replicad.cluster.journals -e replicad_journal_resend=true
      {% endif %}
  run_once: true
  when: not ansible_check_mode
