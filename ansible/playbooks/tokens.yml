---
# Give all nodes the principals of the inventory, without a restart. It fails if it has missed a node.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: tokens

- name: Give the nodes the tokens
  hosts: replicad
  gather_facts: false
  become: true
  tasks:
    # A node that fails must not keep a revoked token on the others.
    - name: Write and reload the tokens file # noqa: ignore-errors
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tokens
      ignore_errors: true
      ignore_unreachable: true

- name: Report missed nodes
  hosts: replicad:all # contacts no host, but also fails if --limit selects no node
  gather_facts: false
  tasks:
    - name: Check that no node was missed
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_tokens
