---
# Set replicad_report, the table and the problems that status.yml shows.
- name: Read the status of the cluster
  ansible.builtin.include_tasks: status.yml
  vars:
    replicad_status_optional: true

- name: Combine the status of hosts and nodes
  ansible.builtin.set_fact:
    replicad_report: >-
      {{ replicad_peers | replicad.cluster.status_report(replicad_host_states, replicad_status,
           disk_free_percent=replicad_disk_free_percent | int, error=replicad_status_result.error.message | default('')) }}
  vars:
    replicad_hosts_with_state: "{{ hostvars | dict2items | selectattr('value.replicad_host_state', 'defined') }}"
    replicad_host_states: >-
      {{ dict(replicad_hosts_with_state | map(attribute='key')
              | zip(replicad_hosts_with_state | map(attribute='value.replicad_host_state'))) }}
