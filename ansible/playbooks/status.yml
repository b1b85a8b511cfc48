---
# Show the status of all hosts and nodes without changing anything. Fails if there is a problem.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: status
    replicad_playbook_groups: [replicad_gateways, replicad_archivers] # they may run imports

# Prefer a host with an active unit, because it is known to have replicad-cli.
- name: Read the cluster status from a reachable host
  hosts: >-
    {{ hostvars | dict2items | selectattr('key', 'in', groups['replicad_reachable'] | default([]))
       | sort(attribute='value.replicad_host.unit,key') | map(attribute='key') | first | default('all:localhost') }}
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Check that a host is reachable
      ansible.builtin.assert:
        that: "'replicad_reachable' in group_names"
        fail_msg: >-
          None of the hosts ({{ groups['replicad'] | join(', ') }}) is reachable over SSH. Check that they are running and
          that their addresses in the inventory are correct
        quiet: true

    - name: Read the cluster status
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: status

    - name: Combine the status of hosts and nodes
      ansible.builtin.set_fact:
        replicad_report: >-
          {{ replicad_peers | replicad.cluster.status_report(dict(replicad_hosts | zip(replicad_states)), replicad_status.nodes,
               error=replicad_status.error) }}
      vars:
        replicad_hosts: "{{ groups['replicad_reachable'] }}"
        replicad_states: "{{ replicad_hosts | map('extract', hostvars, 'replicad_host') | map('default', {}) }}"

    - name: Summary
      ansible.builtin.debug:
        msg: "{{ replicad_report.lines }}"

    - name: Check for problems
      ansible.builtin.assert:
        that: _replicad_problems == []
        fail_msg: "{{ _replicad_problems | join('\n') }}"
        success_msg: no problems found
      vars:
        _replicad_problems: "{{ replicad_report.problems + groups | replicad.cluster.import_problems(hostvars) }}"
