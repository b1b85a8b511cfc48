---
# Renew the TLS keys and certificates of all nodes without a restart. To replace the CA, run this playbook three times,
# setting replicad_pki_ca_stage to trust, then issue, then drop. If a run fails, run it again.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: "{{ 'rotate_ca' if replicad_pki_ca_stage is defined else 'rotate_certs' }}"
    replicad_playbook_groups: >-
      {{ ['replicad_gateways', 'replicad_archivers', 'replicad_scrapers']
         + (['replicad_journals'] if replicad_pki_ca_stage is defined else []) }}

- name: Check all nodes before making changes
  hosts: replicad
  any_errors_fatal: true
  gather_facts: true
  gather_subset: [network]
  become: true
  tasks:
    - name: Inspect the host and load the role variables
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: inspect

    - name: Check that the node uses the cluster CA
      ansible.builtin.assert:
        that: replicad_tls_certificate | length == 0
        quiet: true
        fail_msg: >-
          Nothing was changed: your own PKI issued the certificate of {{ replicad_node }}. Replace the files
          {{ replicad_tls_certificate }} and {{ replicad_tls_key }} and run replicad.cluster.deploy

    - name: Read the certificate
      ansible.builtin.slurp:
        src: "{{ _replicad_tls_certificate_file }}"
      register: replicad_tls_read
      check_mode: false

    - name: Store the certificate
      ansible.builtin.set_fact:
        replicad_tls_installed: {node: "{{ replicad_node }}", certificate: "{{ replicad_tls_read.content | b64decode }}"}

    - name: Run the CA stage on the controller
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki
        tasks_from: renew
      vars:
        replicad_pki_installed: "{{ ansible_play_hosts | map('extract', hostvars, 'replicad_tls_installed') }}"
      when: replicad_pki_ca_stage | default('') | length > 0

- name: Renew the certificates one node at a time
  hosts: "{{ groups | replicad.cluster.rolling_order }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Create a new key and certificate
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tls_issue
      when: replicad_pki_ca_stage | default('issue') == 'issue'

    - name: Install the CA certificate
      replicad.cluster.configure:
        ca: "{{ _replicad_ca }}"

    - name: Reload the node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: start

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Renew the gateways' certificates
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_gateway_renews: "{{ replicad_pki_ca_stage | default('issue') == 'issue' }}"

- name: Update the CA certificate on the journal hosts
  ansible.builtin.import_playbook: parts/journals.yml
  when: replicad_pki_ca_stage is defined

- name: Update the CA certificate for Prometheus
  ansible.builtin.import_playbook: parts/prometheus.yml

- name: Finish the CA stage
  hosts: replicad[0]
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Finish the CA stage
      ansible.builtin.include_role:
        name: replicad.cluster.replicad_pki
        tasks_from: renew_finish
      when:
        - replicad_pki_ca_stage | default('') | length > 0
        - groups['all'] | map('extract', hostvars) | selectattr('_replicad_failures', 'defined') | length == 0

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
  vars:
    _replicad_auditor_step: "{{ 'ca' if replicad_pki_ca_stage | default('') in ['trust', 'drop'] else '' }}"
