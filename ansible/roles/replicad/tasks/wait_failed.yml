---
# End the run with the message replicad_wait_failed and, if firewalls refused calls, their addresses.
- name: Check which hosts are reachable
  ansible.builtin.wait_for_connection: # see node_list.yml
    timeout: 5
  loop: "{{ replicad_peers | map(attribute='host') }}"
  loop_control:
    loop_var: replicad_wait_host
  delegate_to: "{{ replicad_wait_host }}"
  register: replicad_wait_called
  failed_when: false

- name: Read the refused addresses from the firewalls
  ansible.builtin.command:
    argv: [nft, list, table, inet, replicad]
  loop: "{{ replicad_wait_called.results | rejectattr('msg', 'defined') | map(attribute='replicad_wait_host') }}"
  loop_control:
    loop_var: replicad_wait_host
  delegate_to: "{{ replicad_wait_host }}"
  register: replicad_wait_tables
  changed_when: false
  failed_when: false # a host without the firewall has no table

- name: Report why the wait failed
  ansible.builtin.fail:
    msg: |
      {{ replicad_wait_failed }}
      {{ replicad_wait_tables.results | replicad.cluster.refused(replicad_mutual_port) }}
