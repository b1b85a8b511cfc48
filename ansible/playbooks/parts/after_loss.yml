---
# The last steps of recover and restore. Requires _replicad_has_new_history, _replicad_replaced_hosts, and
# _replicad_newest_ms, the time of the last surviving record.
- name: Keep the imports from bringing back erased events
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Record the time of the loss
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: imports_after_loss

- name: Update everything that connects to the nodes
  ansible.builtin.import_playbook: dependents.yml

- name: Wait until the cluster is healthy
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Wait until the cluster is healthy
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: after_loss

- name: Show the summary
  ansible.builtin.import_playbook: summary.yml
  vars:
    _replicad_auditor_step: "{{ 'history' if _replicad_has_new_history else 'policy' }}"
    _replicad_next_steps:
      - The cluster accepts posts. Give your own clients the addresses above, and back up {{ replicad_fleet_dir }}
      - If a lost host held S3 credentials, client tokens, or a heartbeat or notification URL, replace them
      - >-
        {{ 'The hosts can resend lost journal entries, but this also brings back erased entries that are no longer in the log:
            ansible-playbook replicad.cluster.deploy -e replicad_journal_resend=true' | split | join(' ')
           if _replicad_has_new_history and groups['replicad_journals'] | default([]) else '' }}
      - "{{ groups | replicad.cluster.refetch_steps(hostvars, _replicad_newest_ms) if _replicad_has_new_history else [] }}"

# Until now, the same playbook can be run again.
- name: Mark the recovery as complete
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Remove the markers
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: recovered
