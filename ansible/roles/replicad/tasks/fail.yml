---
# For a rescue section: end the run with the failure, and with the addresses that firewalls have refused.
- name: Ask the firewalls
  when: ansible_failed_result.timed_out | default(false)
  block:
    - name: Check which hosts are reachable
      ansible.builtin.wait_for_connection: # any other module would end the run if the host is down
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

- name: Report the failure
  ansible.builtin.fail:
    msg: |
      {% if replicad_is_rolling | default(false) %}
      The change of {{ replicad_node }} failed; the nodes after it were not changed.
      {% endif %}
      {{ ansible_failed_result.msg | default('') }} {{ ansible_failed_result.stderr | default('') }}
      {% if ansible_failed_result.timed_out | default(false) %}
      {{ replicad_wait_tables.results | replicad.cluster.firewall_hint(replicad_mutual_port) }}.
      {% endif %}
      Repair that, then run the same playbook again. {{ replicad_remedy | default('') }}
