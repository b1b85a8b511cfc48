---
# End the run with the message replicad_failure_message and, if firewalls refused calls, their addresses.
- name: Check which hosts are reachable
  ansible.builtin.wait_for_connection: # see node_list.yml
    timeout: 5
  loop: "{{ replicad_peers | map(attribute='host') }}"
  loop_control:
    loop_var: replicad_wait_host
  delegate_to: "{{ replicad_wait_host }}"
  register: replicad_wait_connections
  failed_when: false

- name: Read the refused addresses from the firewalls
  ansible.builtin.command:
    argv: [nft, list, table, inet, replicad]
  loop: "{{ replicad_wait_connections.results | rejectattr('msg', 'defined') | map(attribute='replicad_wait_host') }}"
  loop_control:
    loop_var: replicad_wait_host
  delegate_to: "{{ replicad_wait_host }}"
  register: replicad_wait_tables
  changed_when: false
  failed_when: false # a host without the firewall has no table

- name: Report why the wait failed
  ansible.builtin.fail:
    msg: |
      {{ replicad_failure_message }}
      {{ replicad_wait_tables.results | replicad.cluster.firewall_hint(replicad_mutual_port) }}
