---
# As check.yml, for a playbook that must not change the list of nodes.
- name: Check the inventory and read the state of the host
  ansible.builtin.import_tasks: check.yml

# A new host knows no nodes. The other host may be down and excluded with --limit; any other module that is delegated
# to it would then end the run without a message, even with ignore_unreachable.
- name: Ask a host outside of this run for the nodes
  when: replicad_configured_nodes == [] and replicad_other_hosts != []
  run_once: true
  vars:
    replicad_other_hosts: "{{ groups['replicad'] | reject('in', ansible_play_hosts) }}"
  block:
    - name: Check whether another host is reachable
      ansible.builtin.wait_for_connection:
        timeout: 5
      delegate_to: "{{ replicad_other_hosts | first | default(inventory_hostname) }}"
      register: replicad_other_connection
      failed_when: false
      check_mode: false

    - name: Read the state of that host
      replicad.cluster.host_info:
        data_dir: "{{ replicad_data_dir }}"
      delegate_to: "{{ replicad_other_hosts | first | default(inventory_hostname) }}"
      register: replicad_other_host
      when: replicad_other_connection.msg is not defined

- name: Check that the inventory and the fleet directory are those of the cluster
  ansible.builtin.assert:
    that: replicad_problems == []
    quiet: true
    fail_msg: "{{ replicad_problems | join('\n') }}"
  vars:
    replicad_problems: >-
      {{ replicad_peers | replicad.cluster.node_list_problems(replicad_configured_nodes
           or replicad_other_host.config | default('') | replicad.cluster.node_names)
         + ([] if replicad_new_fleet | bool else replicad_hosts | replicad.cluster.fleet_problems(replicad_fleet_dir)) }}
    replicad_hosts: "{{ ansible_play_hosts | map('extract', hostvars, 'replicad_host') + [replicad_other_host] }}"

- name: Check the id key
  ansible.builtin.import_tasks: check_id_key.yml
