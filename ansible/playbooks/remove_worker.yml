---
# Remove a worker: ansible-playbook replicad.cluster.remove_worker -e worker=log-2. Its host may be down. Its log stays
# there. If a run fails, run it again. Afterwards remove the host from the inventory.
- name: Check which hosts are reachable
  ansible.builtin.import_playbook: parts/check_reachable.yml

- name: Check the remaining nodes before any change
  hosts: "replicad:!{{ worker | default('none') }}"
  any_errors_fatal: true
  gather_facts: false # check_reachable.yml gathers them
  become: true
  tasks:
    - name: Check that the worker can be removed now
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: leave_check

    - name: Check the variables
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: preflight

# The master's list of voters is the one in force. So one node gets the shorter list first and is the master while the others
# restart: with the old list, a lost worker and a restarting one could be too many.
- name: Remove the worker from the master's configuration
  hosts: master
  any_errors_fatal: false # the worker's host may be down
  gather_facts: false
  become: true
  vars:
    replicad_roll_keeps_master: true
  tasks:
    - name: Switch over to the inventory's master
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: make_master

    - name: Remove the worker's vote
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: leave
      vars:
        replicad_leave_stage: leaving

    - name: Apply the change to the master
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rolling_change

    - name: Stop the node and remove it from the cluster
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: leave
      vars:
        replicad_leave_stage: left

    - name: Apply the removal to the master
      ansible.builtin.include_role:
        name: replicad.cluster.replicad
        tasks_from: rolling_change

- name: Apply the change to the workers
  ansible.builtin.import_playbook: parts/rolling.yml
  vars:
    replicad_roll_pattern: "workers:!{{ worker }}"

- name: Check that the cluster replicates
  ansible.builtin.import_playbook: parts/check_replication.yml

- name: Remove the node from the gateways' settings
  ansible.builtin.import_playbook: parts/clients.yml
  vars:
    replicad_gateway_pattern: "gateways:!{{ worker }}" # its host may be down

- name: Remove the node from the targets of Prometheus
  ansible.builtin.import_playbook: prometheus.yml
  vars:
    replicad_prometheus_pattern: "scrapers:!{{ worker }}"

- name: Show what is left to do
  hosts: master
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Show what is left to do
      ansible.builtin.debug:
        msg: >-
          {{ worker }} is removed from the cluster. Its log and keys are still on its host. Take it out of the
          inventory now. To remove its packages, first run replicad.cluster.decommission --limit {{ worker }}. To add it
          again, run replicad.cluster.add_worker. Keep {{ replicad_fleet_dir | default(inventory_dir ~ '/fleet') }}/nodes:
          its public keys are needed to verify the log.
