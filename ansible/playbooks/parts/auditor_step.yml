---
# Tell the operator to update the auditor hosts, without connecting to them. Imported by other playbooks.
- name: Show the step for the auditor hosts
  hosts: "{{ 'replicad' if groups['replicad_auditors'] | default([]) else '!all' }}"
  gather_facts: false
  tasks:
    - name: Show the step for the auditor hosts
      ansible.builtin.debug:
        msg: |-
          {% if replicad_auditor_step is defined %}
          {{ replicad_auditor_step }}
          {% elif _replicad_has_new_history | default(false) %}
          EXPECT AN ALARM from {{ groups['replicad_auditors'] | join(', ') }}, because the log has a new history. Tell the auditor to:
          1. Run replicad.cluster.auditors -e replicad_auditor_accept=policy. Its check fails, and saves the evidence.
          2. Find out whether audited records were lost; see "After an alarm" in docs/use/auditor.md.
          3. Move the files in /var/lib/replicad-checkpoint/ elsewhere, and run systemctl start replicad-checkpoint.
          {% else %}
          The policy has changed, so the auditor hosts may raise an alarm.
          To update the auditor hosts, run replicad.cluster.auditors -e replicad_auditor_accept=policy
          {% endif %}
      run_once: true
