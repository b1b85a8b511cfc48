---
# Add a worker: ansible-playbook replicad.cluster.add_worker -e worker=log-4, a host in the inventory's group workers.
# The node gets a vote only after it has caught up, so the majority does not grow while it copies the log. If a run
# fails, run it again.
- name: Check which hosts are reachable
  ansible.builtin.import_playbook: parts/check_reachable.yml

- name: Check all nodes before any change
  hosts: replicad
  any_errors_fatal: true
  gather_facts: false # check_reachable.yml gathers them
  become: true
  tasks:
    - name: Check that the worker can be added now
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: join_check

    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

    - name: Create the CA on the controller
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki

- name: Create the new node's signing key
  hosts: "{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Install the packages and create the signing key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: install_with_key
      vars:
        replicad_store_key_tasks: join_store_key

- name: Find the addresses for the new node's firewall
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Find the source addresses of calls to the new node
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: source_addresses

# Before the node starts: one that has a log stops if the others do not know it.
- name: Add the new node to the other nodes' configurations, without a vote
  ansible.builtin.import_playbook: parts/rolling.yml
  vars:
    replicad_roll_pattern: "workers:master:!{{ worker | default('none') }}"

- name: Deploy the new node and wait until it has caught up
  hosts: "{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_worker
  tasks:
    - name: Give the new node a vote
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: join_grant_vote

- name: Apply the vote to all nodes
  ansible.builtin.import_playbook: parts/rolling.yml

- name: Check that the cluster replicates
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Add the node to the gateways' settings
  ansible.builtin.import_playbook: parts/clients.yml

- name: Add the node to the targets of Prometheus
  ansible.builtin.import_playbook: prometheus.yml
