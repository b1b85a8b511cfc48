---
# Rehearse a restore in a scratch directory: ansible-playbook replicad.cluster.drill [-e backup=FILE]
# Each archive is restored on its archiver's host, and a backup on the controller. Nothing else is changed.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: drill
    replicad_playbook_groups: [replicad_archivers]

- name: Restore into a scratch directory
  hosts: "{{ 'replicad_archivers' if backup is not defined and groups['replicad_archivers'] | default([]) else 'replicad[0]' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Run the drill
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: drill

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
