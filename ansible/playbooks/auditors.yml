---
# Set up the hosts in the replicad_auditors group, which check the log for rewrites. Requires a deployed cluster. After a
# change of keys or voters, pass -e replicad_auditor_accept=policy.
#
# No other playbook connects to these hosts, so the cluster can be operated without access to them.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: auditors
    replicad_playbook_groups: [replicad_auditors]

- name: Install the tokens on the nodes
  hosts: replicad
  gather_facts: false
  become: true
  tasks:
    # The last play reports any nodes that fail here.
    - name: Write and reload the tokens file # noqa: ignore-errors
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tokens
      ignore_errors: true
      ignore_unreachable: true

- name: Set up the auditor hosts
  hosts: replicad:replicad_auditors # with the nodes in the play, the playbook continues even if every auditor fails
  gather_facts: false
  become: true
  tasks:
    - name: Set up the host
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_auditor
      when: "'replicad_auditors' in group_names"

- name: Add the hosts to the Prometheus targets
  ansible.builtin.import_playbook: parts/prometheus.yml

- name: Report nodes that were not updated
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Check that all nodes were updated
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_tokens

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
