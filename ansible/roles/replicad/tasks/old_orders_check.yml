---
# Signing an order commits it, so the fleet directory must contain exactly the orders that release 0.6 carried out.
- name: Read the cluster status
  ansible.builtin.import_tasks: status.yml

- name: Check that the erasure orders of release 0.6 are finished
  ansible.builtin.assert:
    that: replicad_obstacles == []
    quiet: true
    fail_msg: >-
      The erasure orders of release 0.6 must be finished everywhere: {{ replicad_obstacles | join('; ') }}. Make sure that
      {{ replicad_old_orders_file }} is the current file, and finish or cancel its orders with the erase playbook of the
      0.6 collection. If the nodes already run 0.7, remove the uncommitted orders from every copy of the file instead
  run_once: true
  vars:
    replicad_obstacles: >-
      {{ replicad_status.nodes | replicad.cluster.old_order_obstacles(replicad_old_orders, replicad_order_files) }}
