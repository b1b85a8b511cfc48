---
# Deploy the HTTP gateways, archivers and heartbeats, or update their node lists and certificates.
- name: Deploy the gateways one at a time
  # The group is optional, and Ansible warns about patterns with unknown groups.
  hosts: "{{ replicad_gateway_pattern | default('replicad_gateways') if 'replicad_gateways' in groups else '!all' }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_gateway

- name: Deploy the archivers
  hosts: >-
    {{ ('replicad_archivers' if 'replicad_archivers' in groups else '!all')
       ~ (':!_replicad_lost' if '_replicad_lost' in groups else '') }}
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_archive

- name: Deploy the heartbeat timer
  hosts: "{{ 'replicad_reachable' if 'replicad_reachable' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Set up or remove the heartbeat timer
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: heartbeat
