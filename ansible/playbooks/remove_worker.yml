---
# Remove a node: ansible-playbook replicad.cluster.remove_worker -e worker=node-2
# This works even if the node is the master or its host is down. The node's log is left on the host. If a run fails, run
# it again. Afterward, remove the host from the inventory.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: remove_worker
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers]

- name: Check the remaining nodes before making changes
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check that the worker can be removed now
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_change
      vars:
        replicad_change: remove

    # The inventory may already point to the blank replacement.
    - name: Note that the worker's host is lost
      ansible.builtin.add_host:
        name: "{{ worker }}"
        groups: _replicad_lost
      changed_when: false
      when: hostvars[worker].replicad_host.config | default('') | replicad.cluster.node_names == []

    - name: Choose the node that acts as master during the change
      ansible.builtin.group_by:
        key: replicad_leading
      changed_when: false
      when: inventory_hostname == replicad_leading_host

- name: Remove the worker from the master's configuration
  hosts: replicad_leading
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Remove the worker
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: leave

- name: Apply the change to the other nodes, one at a time
  hosts: "{{ groups | replicad.cluster.rolling_order(worker | default('none')) + ['!replicad_leading'] }}"
  any_errors_fatal: true
  serial: 1
  gather_facts: false
  become: true
  tasks:
    - name: Reconfigure this node
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: roll

- name: Check replication
  ansible.builtin.import_playbook: parts/check_replication.yml
  vars:
    replicad_node_pattern: "replicad:!{{ worker }}"

# If the host came back, its archiver could otherwise read the log, and its heartbeats could hide a fault.
- name: Replace the tokens that a lost host held
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Generate and install new tokens
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: "{{ _replicad_step }}"
      loop: [preflight, tokens]
      loop_control:
        loop_var: _replicad_step
      vars:
        replicad_playbook: lost_host
      when:
        - "'_replicad_lost' in groups"
        - worker in groups['replicad_archivers'] | default([]) or replicad_heartbeat_url | default('') is truthy

- name: Remove the node from the gateways' settings
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_gateway_pattern: "replicad_gateways:!{{ worker }}" # its host may be down

- name: Remove the node from the Prometheus targets
  ansible.builtin.import_playbook: parts/prometheus.yml
  vars:
    replicad_prometheus_pattern: "replicad_scrapers:!{{ worker }}"

- name: Show the remaining steps
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Show the remaining steps
      ansible.builtin.debug:
        msg: >-
          {{ worker }} has been removed from the cluster. Its log, keys and any tokens are still on its host. Take it out
          of the inventory now. To remove its packages, first run replicad.cluster.decommission --limit {{ worker }}. To add it
          again, run replicad.cluster.add_worker. Keep {{ replicad_fleet_dir | default(inventory_dir ~ '/fleet') }}/nodes:
          its public keys are needed to verify the log.
      run_once: true

- name: Show the step for the auditor hosts
  ansible.builtin.import_playbook: parts/auditor_step.yml
