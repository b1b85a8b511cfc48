---
# The survivors may have missed an order. Submitting one twice has no effect.
- name: Submit the saved erasure orders again
  when: replicad_preflight.recovery.data_loss and _replicad_orders_file is exists
  block:
    - name: Copy the saved erasure orders
      ansible.builtin.copy:
        src: "{{ _replicad_orders_file }}"
        dest: /run/replicad-erasure.orders
        mode: "0600"

    - name: Submit the orders
      replicad.cluster.cli:
        arguments: [erase, --orders, /run/replicad-erasure.orders, --yes]
        addresses: "{{ _replicad_addresses }}"
        token: "{{ replicad_operator_token }}"
        success_codes: [0]
        background: true
      register: _replicad_resubmitted

    - name: Remember any orders that were skipped
      ansible.builtin.set_fact:
        _replicad_warnings: "{{ _replicad_warnings | default([]) + _replicad_resubmitted.notes }}"
  rescue:
    - name: Remember the failure
      ansible.builtin.set_fact:
        _replicad_failures: ["Erased records may be readable again: {{ ansible_failed_result.msg }}"]
