---
# Deploy a new cluster, or apply changed variables to an existing one. If a run fails, run it again.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: deploy
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]

- name: Install the packages and create the signing keys
  hosts: replicad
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

    # The majority check before a restart must be able to query every node. If this fails, the next plays repair the node.
    - name: Install a new operator token on all nodes first # noqa: ignore-errors
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tokens
      ignore_errors: true
      when:
        - replicad_host.unit == 'active'
        - dict(token=replicad_operator_token) | replicad.cluster.principal_fingerprint not in replicad_host.principals

- name: Deploy the workers one at a time
  hosts: replicad_workers
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_worker

- name: Deploy the master
  hosts: "{{ 'replicad_master' if 'replicad_master' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_master

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Update everything that connects to the nodes
  ansible.builtin.import_playbook: parts/dependents.yml

- name: Show the client connection settings
  ansible.builtin.import_playbook: parts/connect.yml

- name: Show the step for the auditor hosts
  ansible.builtin.import_playbook: parts/auditor_step.yml
  vars:
    replicad_auditor_step: To give the auditor hosts the new addresses, run replicad.cluster.auditors
  when: replicad_new_hosts | default(false) | bool

- name: Report what is left to do
  ansible.builtin.import_playbook: parts/report.yml
