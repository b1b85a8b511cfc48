---
# Set up the hosts that send their journals. Other playbooks import this one.
- name: Check that each host has a gateway
  # The group is optional, and Ansible warns about patterns with unknown groups.
  hosts: "{{ 'replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  tasks:
    - name: Check the gateway
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_journal
        tasks_from: check

- name: Give the nodes the tokens
  hosts: "{{ 'replicad' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    # The last play names the nodes that fail here.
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
    # The check comes last: a host needs its new token even if a node was missed, because the others refuse the old one.
    - name: Set up the hosts, and report missed nodes
      block:
        - name: Set up the host
          ansible.builtin.include_role:
            name: replicad.cluster.replicad_journal
          when: "'replicad_journals' in group_names"
      always:
        - name: Check that no node was missed
          ansible.builtin.import_role:
            name: replicad.cluster.replicad
            tasks_from: check_tokens
