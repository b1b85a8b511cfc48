---
# Send the journals of the hosts in the replicad_journals group to a gateway. Deploy the cluster first. Also revokes the tokens of
# hosts that have left the group. It fails if it has missed a node.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: journals
    replicad_playbook_groups: [replicad_journals]

- name: Set up the hosts that send their journals
  ansible.builtin.import_playbook: parts/journals.yml
