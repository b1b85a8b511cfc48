---
# Send the journals of the hosts in the replicad_journals group to a gateway. Deploy the cluster first. Also revokes the tokens of
# hosts that have left the group. It fails if it has missed a node.
- name: Check the release of the hosts
  ansible.builtin.import_playbook: parts/check_release.yml

- name: Check the inventory, because the nodes get all its principals
  # The group is optional, and Ansible warns of a pattern with an unknown group.
  hosts: "{{ 'replicad' if 'replicad_journals' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Check the inventory
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_inventory

- name: Create a token for each host
  hosts: "{{ 'replicad_journals' if 'replicad_journals' in groups else '!all' }}"
  gather_facts: false
  tasks:
    - name: Create the token
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_journal
        tasks_from: token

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
