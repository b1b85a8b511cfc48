---
# After a change of hosts or addresses, update everything that connects to the nodes, except for the auditor hosts.
# Requires a later summary.yml.
- name: Deploy the gateways, the archivers, the heartbeats and the imports
  ansible.builtin.import_playbook: clients.yml
  vars:
    # A cloud outage or a missing directory must not hold up a recovery, or the playbooks that use only clients.yml.
    _replicad_checks_imports: "{{ _replicad_has_new_history is not defined }}"

- name: Update the hosts that send their journals
  hosts: "{{ 'replicad:replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    # With the nodes in the play, the playbook continues even if every sender disconnects.
    - name: Set up or update a host
      when: "'replicad_journals' in group_names and '_replicad_lost' not in group_names"
      block:
        - name: Check whether the host can be updated
          ansible.builtin.include_role:
            name: replicad.cluster.replicad_journal
            tasks_from: obstacle

        - name: Update the journal uploader
          ansible.builtin.include_tasks: tasks/update.yml
          vars:
            _replicad_update_name: journal uploader
            _replicad_update_role: replicad.cluster.replicad_journal
          when: _replicad_journal_obstacle == ''

- name: Write the Prometheus files
  ansible.builtin.import_playbook: prometheus.yml

- name: Check that the journals arrive
  ansible.builtin.import_playbook: check_journals.yml
