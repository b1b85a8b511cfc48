---
# Give the orders in the fleet directory's erasures.jsonl to all nodes and archivers, and wait until they are finished.
# Create the orders with `replicad-cli erase`; see docs/operate/erasure.md.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: erase
    replicad_playbook_groups: [replicad_archivers]

- name: Install the orders on the nodes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check the cluster, then write and reload the orders
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: erase

- name: Install the orders on the archivers
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_gateway_pattern: "!all"

- name: Wait for the erasure
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Wait, and report the remaining copies
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: erase_wait
      when: not ansible_check_mode and not replicad_cancel_erasures | bool
