---
# Before a node is added or removed, set replicad_running_nodes (the nodes in the master's configuration) and
# read the status.
- name: Check that the worker is in the inventory
  ansible.builtin.assert:
    that: worker is defined and worker in groups['workers'] | default([])
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ worker | default('no host') }} is not in the inventory's group workers. Give the host to
      {{ replicad_change }}, for example -e worker={{ groups['workers'] | default(['log-4'], true) | last }}

- name: Check that the other hosts are reachable
  ansible.builtin.assert:
    that: replicad_change_unreachable == []
    quiet: true
    fail_msg: >-
      Nothing was changed: SSH does not reach {{ replicad_change_unreachable | join(', ') }}, and every node needs the new
      configuration. Start the host. If it is permanently lost, first run replicad.cluster.remove_worker -e
      worker={{ replicad_change_unreachable | first | default('') }}
  vars:
    replicad_change_unreachable: "{{ replicad_change_hosts | reject('in', replicad_change_reachable) }}"
    replicad_change_reachable: >-
      {{ replicad_change_hosts | map('extract', hostvars) | selectattr('replicad_reachable', 'defined')
         | selectattr('replicad_reachable') | map(attribute='inventory_hostname') }}

- name: Read the master's configuration
  ansible.builtin.slurp:
    src: "{{ replicad_config_file }}"
  delegate_to: "{{ groups['master'] | first }}"
  register: replicad_change_config
  failed_when: false
  run_once: true

- name: Store the configured nodes
  ansible.builtin.set_fact:
    replicad_running_nodes: "{{ replicad_change_config.content | default('') | b64decode | replicad.cluster.node_names }}"
    replicad_in_this_run: true

- name: Check that the cluster is deployed
  ansible.builtin.assert:
    that: replicad_running_nodes != []
    quiet: true
    fail_msg: >-
      Nothing was changed: {{ groups['master'] | first }} has no cluster configuration. Run replicad.cluster.deploy
      first

# Only one node may change at a time, so that an interrupted run can be finished.
- name: Check that no other node differs from the inventory
  ansible.builtin.assert:
    that: replicad_change_others == []
    quiet: true
    fail_msg: >-
      Nothing was changed: the inventory and the cluster also differ in {{ replicad_change_others | join(', ') }}. Add
      or remove that node first, with replicad.cluster.add_worker or replicad.cluster.remove_worker
  vars:
    replicad_change_others: >-
      {{ replicad_running_nodes | symmetric_difference(replicad_peers | map(attribute='name'))
         | difference([replicad_change_node]) | sort }}

- name: Read the status of the cluster
  ansible.builtin.include_tasks: status.yml
  when: inventory_hostname == groups['master'] | first
  vars:
    replicad_status_until: "{{ replicad_voters_behind | selectattr('reachable') == [] }}"
    replicad_status_timeout: "{{ replicad_majority_timeout }}"

- name: Share the status with the other hosts
  ansible.builtin.set_fact:
    replicad_status_result: "{{ hostvars[groups['master'] | first].replicad_status_result }}"

- name: Check that the cluster has an open master
  ansible.builtin.assert:
    that: replicad_has_master
    quiet: true
    fail_msg: "Nothing was changed: there is no open master. {{ replicad_status_text }}. Run replicad.cluster.status for details"
