---
# Remove a node: ansible-playbook replicad.cluster.remove_worker -e worker=node-2
# This works even if the node is the master or its host is down. The node's log is left on the host. If a run fails, run
# it again. Afterward, remove the host from the inventory.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: remove_worker
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]
    _replicad_checks_only: true

- name: Check the remaining nodes before making changes
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check that the worker can be removed now
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_removal

    - name: Note that the worker's host is lost
      ansible.builtin.add_host:
        name: "{{ worker }}"
        groups: _replicad_lost
      changed_when: false
      when: worker in replicad_preflight.lost_hosts

    - name: Choose the node that acts as master during the change
      ansible.builtin.group_by:
        key: replicad_leading
      changed_when: false
      when: inventory_hostname == _replicad_leading_host

- name: Update the fleet directory
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: remove_worker
    replicad_playbook_groups: [replicad_gateways, replicad_archivers, replicad_scrapers, replicad_journals]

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

- name: Update everything that connects to the nodes
  ansible.builtin.import_playbook: parts/dependents.yml

- name: Show the summary
  ansible.builtin.import_playbook: parts/summary.yml
  vars:
    _replicad_auditor_step: policy
    _replicad_next_steps:
      - >-
        {{ worker }} has been removed from the cluster. Its log, keys and any tokens are still on its host. To remove its
        packages, run replicad.cluster.decommission --limit {{ worker }}
      - Take it out of the inventory now, and if it had another role, run replicad.cluster.deploy
      - Keep {{ replicad_fleet_dir }}/nodes, because its public keys are needed to verify the log
