---
# The last steps of recover and restore. Requires _replicad_has_new_history and _replicad_replaced_hosts.
- name: Update everything that connects to the nodes
  ansible.builtin.import_playbook: dependents.yml

- name: Check the cluster
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check the status, and show the remaining steps
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: after_loss

- name: Show the step for the auditor hosts
  ansible.builtin.import_playbook: auditor_step.yml

- name: Report what is left to do
  ansible.builtin.import_playbook: report.yml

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
