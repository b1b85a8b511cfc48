---
# Update the CA certificate of the hosts that send their journals. Unlike dependents.yml, this fails if it misses one.
- name: Check that each host has a gateway
  # The group is optional, and Ansible warns about patterns with unknown groups.
  hosts: "{{ 'replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  tasks:
    - name: Check the gateway
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_journal
        tasks_from: check

- name: Install the tokens on the nodes
  hosts: "{{ 'replicad' if 'replicad_journals' in groups else '!all' }}"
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

- name: Set up systemd-journal-upload
  hosts: "{{ 'replicad:replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    # Check last. Even if one node was not updated, a host needs its new token because the others reject the old one.
    - name: Set up the hosts and report nodes that were not updated
      block:
        - name: Set up the host
          ansible.builtin.include_role:
            name: replicad.cluster.replicad_journal
          when: "'replicad_journals' in group_names"
      always:
        - name: Check that all nodes were updated
          ansible.builtin.import_role:
            name: replicad.cluster.replicad
            tasks_from: check_tokens
