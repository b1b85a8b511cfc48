---
# The list of nodes defines the majority, so deploy.yml must not change it.
- name: Check that no node is being added or removed
  ansible.builtin.assert:
    that: replicad_unfinished == {}
    quiet: true
    fail_msg: >-
      {{ replicad_unfinished.name | default('') }} is {{ replicad_unfinished.stage | default('') }}: an earlier run
      was interrupted. Finish it first with
      replicad.cluster.{{ 'add' if replicad_unfinished.stage | default('') == 'joining' else 'remove' }}_worker -e
      worker={{ replicad_unfinished.host | default('') }}
  vars:
    replicad_unfinished: "{{ replicad_peers | selectattr('stage') | first | default({}) }}"

- name: Read the current configuration
  ansible.builtin.slurp:
    src: "{{ replicad_config_file }}"
  register: replicad_own_config
  failed_when: false
  check_mode: false

# The master's host may be down and excluded with --limit. A module delegated to it would then end the run without a
# message, even with ignore_unreachable.
- name: Check whether the master's host is reachable
  ansible.builtin.wait_for_connection:
    timeout: 5
  delegate_to: "{{ groups['master'] | first }}"
  register: replicad_master_connection
  failed_when: false
  check_mode: false
  run_once: true

- name: Read the master's configuration
  ansible.builtin.slurp:
    src: "{{ replicad_config_file }}"
  delegate_to: "{{ groups['master'] | first }}"
  register: replicad_master_config
  failed_when: false
  check_mode: false
  run_once: true
  when: replicad_master_connection.msg is not defined

- name: Compare the configured nodes with the inventory
  ansible.builtin.assert:
    that: replicad_configured_nodes == [] or replicad_configured_nodes | sort == replicad_inventory_nodes | sort
    quiet: true
    fail_msg: >-
      The cluster has the nodes {{ replicad_configured_nodes | sort | join(', ') }}, but the inventory has
      {{ replicad_inventory_nodes | sort | join(', ') }}. Use replicad.cluster.add_worker or replicad.cluster.remove_worker to
      change the nodes; docs/operate/nodes.md has the manual steps
  vars:
    replicad_inventory_nodes: "{{ replicad_peers | map(attribute='name') }}"
    replicad_configured_nodes: >-
      {{ [replicad_own_config, replicad_master_config] | selectattr('content', 'defined') | map(attribute='content')
         | map('b64decode') | map('replicad.cluster.node_names') | select | first | default([]) }}
