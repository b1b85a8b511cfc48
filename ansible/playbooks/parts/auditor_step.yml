---
# Tell the operator to update the auditor hosts, without connecting to them. Imported by other playbooks.
- name: Show the step for the auditor hosts
  hosts: "{{ 'replicad' if groups['replicad_auditors'] | default([]) else '!all' }}"
  gather_facts: false
  tasks:
    - name: Show the step for the auditor hosts
      ansible.builtin.debug:
        msg: >-
          {{ replicad_auditor_step | default(
               'The policy has changed. To update the auditor hosts, run replicad.cluster.auditors -e replicad_auditor_accept=policy') }}
      run_once: true
