---
# Add an inventory host to the cluster: ansible-playbook replicad.cluster.add_worker -e worker=node-4
# The node becomes a voter only after catching up, so the required majority does not grow while it copies the log. If a
# run fails, run it again.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: add_worker
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]
    _replicad_checks_only: true

- name: Check all nodes before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check that the worker can be added now
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_change
      vars:
        replicad_change: add

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: add_worker
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]

- name: Create the new node's signing key
  hosts: "{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Create the CA on the controller
      ansible.builtin.import_role:
        name: replicad.cluster.replicad_pki

    - name: Install the packages and create the signing key
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: prepare
      vars:
        replicad_key_event: "{{ 'key' if replicad_node in _replicad_running_nodes else 'joining' }}"

- name: Find the addresses for the new node's firewall
  hosts: "{{ groups | replicad.cluster.rolling_order(worker | default('none')) }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Record the source addresses used to reach the new node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: source_addresses

# This must happen before the node starts, because a node with an existing log exits if its peers do not recognize it.
- name: Add the new node to the other nodes' configurations as a non-voter
  hosts: "{{ groups | replicad.cluster.rolling_order(worker | default('none')) }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Reconfigure this node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: roll

- name: Deploy the new node and wait until it has caught up
  hosts: "{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_worker
  tasks:
    - name: Check that the new node can reach the master
      ansible.builtin.assert:
        that: ansible_check_mode or replicad_started.master != ''
        quiet: true
        fail_msg: >-
          {{ replicad_node }} cannot reach a master at
          {{ replicad_peers | rejectattr('name', 'eq', replicad_node) | map(attribute='address') | join(', ') }}, so it
          is not a voter yet. The cluster continues without it. Fix the connection and run the same playbook again

    - name: Record the node as a voter
      replicad.cluster.fleet_node:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ replicad_node }}"
        event: voting

- name: Apply the new voter list one node at a time
  hosts: "{{ groups | replicad.cluster.rolling_order }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Reconfigure this node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: roll

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Update everything that connects to the nodes
  ansible.builtin.import_playbook: parts/dependents.yml
  vars:
    _replicad_replaced_hosts: ["{{ worker }}"]

- name: Show the step for the auditor hosts
  ansible.builtin.import_playbook: parts/auditor_step.yml

- name: Report what is left to do
  ansible.builtin.import_playbook: parts/report.yml
