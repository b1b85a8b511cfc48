---
- name: Check that a host is reachable
  ansible.builtin.assert:
    that: "'replicad_reachable' in group_names"
    quiet: true
    fail_msg: >-
      None of the hosts ({{ groups['replicad'] | join(', ') }}) is reachable over SSH. Check that they are running, that
      their addresses in the inventory are correct, and that --limit includes one of them
  run_once: true

- name: Read the cluster status
  ansible.builtin.import_tasks: status.yml

- name: Select a reachable node
  ansible.builtin.set_fact:
    replicad_backup_source: >-
      {{ replicad_peers | replicad.cluster.backup_source(groups['replicad_reachable'], replicad_status.nodes, node | default('')) }}

- name: Check that a node was selected
  ansible.builtin.assert:
    that: replicad_backup_source != {}
    quiet: true
    fail_msg: >-
      Nothing to back up: {{ node ~ ' is not in the inventory, not reachable, or was removed from the cluster' if node
      is defined else 'no node is reachable' }}. Check with replicad.cluster.status

- name: Store the host for the next play
  ansible.builtin.set_fact:
    replicad_backup_host: "{{ replicad_backup_source.host }}"
  delegate_to: localhost
  delegate_facts: true
