---
# Included from rescue sections. Aborts the run with the original error and any addresses blocked by the firewalls.
- name: Query the firewalls
  when: ansible_failed_result.timed_out | default(false)
  block:
    - name: Check which hosts are reachable
      ansible.builtin.wait_for_connection: # any other module would abort the run if the host is down
        timeout: 5
      loop: "{{ replicad_peers | map(attribute='host') }}"
      loop_control:
        loop_var: replicad_wait_host
      delegate_to: "{{ replicad_wait_host }}"
      register: replicad_wait_connections
      failed_when: false

    - name: Read the blocked addresses from the firewalls
      ansible.builtin.command:
        argv: [nft, list, table, inet, replicad]
      loop: "{{ replicad_wait_connections.results | rejectattr('msg', 'defined') | map(attribute='replicad_wait_host') }}"
      loop_control:
        loop_var: replicad_wait_host
      delegate_to: "{{ replicad_wait_host }}"
      register: replicad_wait_tables
      changed_when: false
      failed_when: false # the table does not exist if the firewall is disabled

- name: Report the failure
  ansible.builtin.fail:
    msg: |
      {% if replicad_is_rolling | default(false) %}
      Failed to update {{ replicad_node }}; the remaining nodes were not changed.
      {% endif %}
      {{ ansible_failed_result.msg | default('') }} {{ ansible_failed_result.stderr | default('') }}
      {% if ansible_failed_result.timed_out | default(false) %}
      {{ replicad_wait_tables.results | replicad.cluster.firewall_hint(replicad_mutual_port) }}.
      {% endif %}
      Fix the problem, then run the same playbook again. {{ replicad_remedy | default('') }}
