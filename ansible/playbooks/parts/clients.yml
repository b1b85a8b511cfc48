---
# Deploy the HTTP gateways, archivers, heartbeats, rules and imports, or update their node lists and certificates.
# Requires a later summary.yml. The groups are optional, and Ansible warns about patterns with unknown groups.
- name: Deploy the gateways one at a time
  hosts: "{{ 'replicad_gateways' if 'replicad_gateways' in groups else '!all' }}"
  gather_facts: false
  become: true
  serial: 1
  tasks:
    # A wrong variable must not take down one gateway after another.
    - name: Update the gateway
      ansible.builtin.include_tasks: tasks/update.yml
      vars:
        _replicad_update_name: gateway
        _replicad_update_role: replicad.cluster.replicad_gateway
      when: >-
        groups['replicad_gateways'] | map('extract', hostvars) | selectattr('_replicad_failures', 'defined')
        | rejectattr('replicad_host.error', 'defined') | length == 0

- name: Deploy the archivers
  hosts: "{{ 'replicad_archivers' if 'replicad_archivers' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Update the archiver
      ansible.builtin.include_tasks: tasks/update.yml
      vars:
        _replicad_update_name: archiver
        _replicad_update_role: replicad.cluster.replicad_archive

- name: Deploy the heartbeat timer
  hosts: "{{ 'replicad_reachable' if 'replicad_reachable' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Set up or remove the heartbeat timer
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: heartbeat

- name: Deploy the rules
  hosts: "{{ 'replicad_reachable' if 'replicad_reachable' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Update the rules
      ansible.builtin.include_tasks: tasks/update.yml
      vars:
        _replicad_update_name: rules file
        _replicad_update_role: replicad.cluster.replicad
        _replicad_update_tasks: rules
      when: replicad_rules | default('') is truthy or replicad_host.has_rules | default(false)

- name: Deploy the imports
  hosts: "{{ '_replicad_importers' if '_replicad_importers' in groups else '!all' }}"
  gather_facts: false
  become: true
  tasks:
    - name: Update the imports
      ansible.builtin.include_tasks: tasks/update.yml
      vars:
        _replicad_update_name: import configuration
        _replicad_update_role: replicad.cluster.replicad
        _replicad_update_tasks: imports
