---
- name: Check each rule
  ansible.builtin.assert:
    that: replicad_rule.that
    quiet: true
    fail_msg: "{{ replicad_rule.fail_msg }}"
  loop:
    - that: "{{ groups['master'] | default([]) | length == 1 }}"
      fail_msg: >-
        The inventory's group master must have one host. It has
        {{ groups['master'] | default([]) | join(', ') | default('none', true) }}
    - that: "{{ replicad_ungrouped_hosts == [] }}"
      fail_msg: >-
        {{ replicad_ungrouped_hosts | join(', ') }} is in the group replicad but not in master or workers. Add it to one of
        them
    - that: "{{ groups['master'] | default([]) | intersect(groups['workers'] | default([])) == [] }}"
      fail_msg: >-
        {{ groups['master'] | default([]) | intersect(groups['workers'] | default([])) | join(', ') }} is in both
        groups master and workers. Remove it from one of them
    # The operator's token would become a host name.
    - that: "{{ replicad_fleet_ignored or replicad_fleet_dir | dirname not in ansible_inventory_sources }}"
      fail_msg: >-
        Ansible would read {{ replicad_fleet_dir }} as an inventory, because the inventory is the directory
        {{ replicad_fleet_dir | dirname }}. Give the file instead, such as -i {{ replicad_fleet_dir | dirname }}/hosts.yml
    - that: "{{ replicad_node is match('[a-z0-9][a-z0-9._-]{0,63}$') }}"
      fail_msg: >-
        replicad_node is {{ replicad_node }}. Use 1 to 64 characters from a-z 0-9 . _ -, the first a letter or digit
    - that: "{{ replicad_peers | map(attribute='name') | unique | length == replicad_peers | length }}"
      fail_msg: >-
        Two hosts have the same replicad_node. The names are
        {{ replicad_peers | map(attribute='name') | sort | join(', ') }}
    - that: "{{ (replicad_tls_certificate | length > 0) == (replicad_tls_key | length > 0) }}"
      fail_msg: Set both replicad_tls_certificate and replicad_tls_key, or neither
    - that: "{{ replicad_tls_renew_days | int < replicad_tls_days | int }}"
      fail_msg: >-
        replicad_tls_renew_days ({{ replicad_tls_renew_days }}) must be less than replicad_tls_days
        ({{ replicad_tls_days }}). Otherwise every run renews all certificates
    - that: "{{ replicad_port != replicad_mutual_port }}"
      fail_msg: replicad_port and replicad_mutual_port are both {{ replicad_port }}. Set two different ports
    - that: "{{ not (replicad_firewall | bool and replicad_metrics_on_network) or replicad_metrics_networks != [] }}"
      fail_msg: >-
        The firewall would let nobody connect to port {{ replicad_metrics_port }}. Set replicad_metrics_networks to the
        addresses of Prometheus
    - that: "{{ 'operator' not in replicad_tokens | map(attribute='name') }}"
      fail_msg: The name operator in replicad_tokens is reserved for the cluster's own token. Choose another name
    - that: "{{ replicad_weak_tokens == [] }}"
      fail_msg: >-
        The token of {{ replicad_weak_tokens | join(', ') }} in replicad_tokens has fewer than 32 characters. Create a
        random one with echo "rpcd_$(openssl rand -hex 32)"
    - that: "{{ replicad_removed_hosts == [] }}"
      fail_msg: >-
        {{ replicad_removed_hosts | join(', ') }} was removed from the cluster. Take it out of the inventory, or add it again
        with replicad.cluster.add_worker
  loop_control:
    loop_var: replicad_rule
    label: "{{ 'passed' if replicad_rule.that else replicad_rule.fail_msg }}"
  vars:
    replicad_fleet_ignored: "{{ replicad_fleet_dir | basename is search(replicad_ignored | join('|') | default('^$', true)) }}"
    replicad_ignored: "{{ lookup('ansible.builtin.config', 'INVENTORY_IGNORE_PATTERNS') }}"
    replicad_grouped_hosts: "{{ groups['master'] | default([]) + groups['workers'] | default([]) }}"
    replicad_ungrouped_hosts: "{{ groups['replicad'] | difference(replicad_grouped_hosts) }}"
    replicad_removed_hosts: >-
      {{ groups['replicad'] | intersect(replicad_grouped_hosts) | difference(replicad_peers | map(attribute='host'))
         | difference([worker | default('')]) }}
    replicad_weak_tokens: >-
      {{ replicad_tokens | selectattr('token', 'defined') | rejectattr('token', 'match', '.{32}') | map(attribute='name') }}
