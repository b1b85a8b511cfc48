---
# Deploy the HTTP gateways and archivers, or update their node lists and certificates. Imported by other playbooks.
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
  hosts: "{{ 'replicad_archivers' if 'replicad_archivers' in groups else '!all' }}"
  gather_facts: false
  become: true
  vars:
    replicad_has_passed_preflight: true
  roles:
    - role: replicad.cluster.replicad_archive
