---
# Deploy a cluster, or apply changed variables to one. If a run fails, run it again.
- name: Check the release of the hosts
  ansible.builtin.import_playbook: parts/check_release.yml

- name: Check all hosts, and create the signing keys, which every node's configuration lists
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Check the inventory
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_nodes

    - name: Create the CA on the controller
      ansible.builtin.import_role:
        name: replicad.cluster.replicad_pki

    - name: Create the operator's token on the controller
      replicad.cluster.fleet_token:
        path: "{{ replicad_operator_token_file }}"

    - name: Install the packages and create the signing key
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: prepare

- name: Deploy the workers one at a time
  hosts: replicad_workers
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_worker

- name: Deploy the master
  hosts: "{{ 'replicad_master' if 'replicad_master' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_master

- name: Check that the cluster replicates
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Deploy the gateways and the archivers
  ansible.builtin.import_playbook: parts/clients.yml

- name: Write the files for Prometheus
  ansible.builtin.import_playbook: prometheus.yml

- name: Show how a client connects
  ansible.builtin.import_playbook: parts/connect.yml
