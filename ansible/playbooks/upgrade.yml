---
# Upgrade one node at a time while the cluster accepts posts. The packages come from replicad_deb_dir or
# apt, as in replicad.cluster.deploy. If a run fails, run it again.
- name: Check all nodes before any change
  hosts: replicad
  gather_facts: true
  any_errors_fatal: true
  become: true
  tasks:
    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

    - name: Compare the installed with the wanted version
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: upgrade_check

    - name: Check that the new release accepts the configuration
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: upgrade_check_config
      when: replicad_restart_needed

    - name: Check that the cluster keeps a majority during restarts
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: check_first_restart

- name: Upgrade the nodes one at a time
  ansible.builtin.import_playbook: parts/rolling.yml
  vars:
    replicad_roll_check: upgrade_check
    replicad_roll_change: [upgrade]
    # All packages of a host must have the same version.
    replicad_more_packages: "{{ ['replicad-gateway'] if 'gateways' in group_names else [] }}"

- name: Upgrade the gateways on other hosts
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_package_state: latest

- name: Show the running versions
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Read the status of the cluster
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: status

    - name: Show the version of each node
      ansible.builtin.debug:
        msg: >-
          {{ replicad_status | map(attribute='node') | zip(replicad_status | map(attribute='version')) | map('join', '
          ') | join(', ') }}
