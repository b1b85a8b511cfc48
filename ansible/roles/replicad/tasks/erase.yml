---
# Requires preflight.yml.
- name: Read the cluster status
  ansible.builtin.import_tasks: status.yml

- name: Check that all nodes can apply the orders
  ansible.builtin.assert:
    that: replicad_obstacles == []
    quiet: true
    fail_msg: "Nothing was erased: {{ replicad_obstacles | join('. ') }}. {{ replicad_status.error }}"
  run_once: true
  vars:
    replicad_obstacles: >-
      {{ replicad_status.nodes | replicad.cluster.erasure_obstacles(replicad_orders, replicad_cancel_erasures | bool) }}

- name: Write and reload the orders
  replicad.cluster.configure:
    orders: "{{ replicad_orders }}"
    reload: true
