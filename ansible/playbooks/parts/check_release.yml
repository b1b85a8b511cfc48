---
# Refuse streams and the audit event reads while a host has release 0.4. Each playbook that writes a node's configuration
# or tokens imports this one first. upgrade writes neither, and is the remedy.
- name: Check that the release of the hosts knows the settings
  hosts: "{{ 'replicad:replicad_gateways' if 'replicad_gateways' in groups else 'replicad' }}"
  any_errors_fatal: false
  gather_facts: false
  become: true
  vars:
    replicad_new_settings: "{{ groups | replicad.cluster.new_settings(hostvars) }}"
  tasks:
    - name: Check the release
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: check_release
      when: replicad_new_settings != []
