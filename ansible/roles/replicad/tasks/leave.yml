---
# Remove the host in `worker` from this node's configuration. The master's voter list is authoritative, so this node is
# updated first and acts as master while the others restart. Under the old list, one lost worker plus one restarting
# node could cost the cluster its majority.
- name: Remove the worker
  vars:
    replicad_leads: true
  block:
    - name: Make this node the master
      replicad.cluster.node:
        name: "{{ replicad_node }}"
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        state: master
        ready_timeout: "{{ replicad_ready_timeout }}"
        sync_timeout: "{{ replicad_sync_timeout }}"

    - name: Record the worker as a non-voter
      replicad.cluster.fleet_node:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ _replicad_change_node }}"
        event: leaving
        value: "{{ replicad_status.master.size }}"

    - name: Remove the worker's vote
      ansible.builtin.import_tasks: roll.yml

    - name: Stop and disable the worker
      ansible.builtin.systemd_service:
        name: replicad.service
        state: stopped
        enabled: false
      delegate_to: "{{ worker }}"
      register: replicad_leave_unit
      failed_when: replicad_leave_unit is failed and 'Could not find the requested service' not in replicad_leave_unit.msg
      when: worker in groups['replicad_reachable']

    - name: Read the size of the master's log
      replicad.cluster.cluster_info:
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        wait_for: master
        timeout: "{{ replicad_ready_timeout }}"
      register: replicad_leave_status

    - name: Record this size as the end offset of the worker's keys
      replicad.cluster.fleet_node:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ _replicad_change_node }}"
        event: left
        value: "{{ replicad_leave_status.master.size }}"

    - name: Remove the worker from the configuration
      ansible.builtin.import_tasks: roll.yml
