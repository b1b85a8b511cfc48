---
# Renew the TLS keys and certificates of all nodes without a restart. To replace the CA, run this three times with -e
# replicad_pki_ca_stage=trust, then issue, then drop. If a run fails, run it again.
- name: Check all nodes before any change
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

    - name: Check that the certificates can be renewed
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: tls_renew_check

    - name: Run the CA stage on the controller
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki
        tasks_from: renew
      vars:
        replicad_pki_installed: "{{ ansible_play_hosts | map('extract', hostvars, 'replicad_tls_installed') }}"
      when: replicad_pki_ca_stage | default('') | length > 0

- name: Renew the certificates one node at a time
  hosts: workers:master
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Renew this node's certificate
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: tls_rotate

- name: Check that the cluster replicates
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Renew the gateways' certificates
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_gateway_renews: "{{ replicad_pki_ca_stage | default('issue') == 'issue' }}"

- name: Give the hosts that send their journals the current CA
  ansible.builtin.import_playbook: journals.yml
  when: replicad_pki_ca_stage is defined

- name: Give Prometheus the current CA
  ansible.builtin.import_playbook: prometheus.yml

- name: Show the next step
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Show the next step
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki
        tasks_from: renew_finish
      when: replicad_pki_ca_stage | default('') | length > 0
