---
# Configure the hosts in the replicad_journals group to send their journals to a gateway, and revoke the tokens of hosts
# that have left the group. Requires a deployed cluster. Fails if any node could not be updated.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: journals
    replicad_playbook_groups: [replicad_journals]

- name: Set up the hosts that send their journals
  ansible.builtin.import_playbook: parts/journals.yml

- name: Check that the journals arrive
  ansible.builtin.import_playbook: parts/check_journals.yml

- name: Report what is left to do
  ansible.builtin.import_playbook: parts/report.yml
