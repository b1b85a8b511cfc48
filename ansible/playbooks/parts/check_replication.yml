---
# Revoke unused TLS keys, post a message with w=all, read it back from every node, and save the policy.
- name: Check replication
  hosts: "{{ replicad_node_pattern | default('replicad') }}"
  any_errors_fatal: true
  gather_facts: false
  become: true
  tasks:
    - name: Revoke the TLS keys that are no longer in use
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: tls_revoke

    - name: Post a message and read it back
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: check_replication

    - name: Save the policy
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: save_policy
