---
# Deploy a cluster, or apply changed variables to one. If a run fails, run it again.
- name: Check all hosts, and create the signing keys, which every node's configuration lists
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  become: true
  tasks:
    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

    - name: Check that the inventory lists the nodes of the cluster
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: node_list

    - name: Create the CA on the controller
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki

    - name: Install the packages and create the signing key
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: install_with_key

- name: Deploy the workers one at a time
  hosts: workers
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_worker

- name: Deploy the master
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_master

- name: Deploy the gateways
  ansible.builtin.import_playbook: parts/clients.yml

- name: Write the files for Prometheus
  ansible.builtin.import_playbook: prometheus.yml
