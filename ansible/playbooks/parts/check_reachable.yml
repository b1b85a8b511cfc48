---
# Set replicad_reachable for each host, and gather the facts of those that SSH reaches. Other playbooks import this one.
- name: Check which hosts are reachable
  hosts: replicad
  gather_facts: false
  any_errors_fatal: false
  tasks:
    # Unlike other modules, this one reports an unreachable host as a failure that can be ignored.
    - name: Connect to the host
      ansible.builtin.wait_for_connection:
        timeout: 5
      register: replicad_connection_test
      failed_when: false
      check_mode: false

    - name: Store whether the host is reachable
      ansible.builtin.set_fact:
        replicad_reachable: "{{ replicad_connection_test.msg is not defined }}"

    - name: Gather facts
      ansible.builtin.setup:
      when: replicad_reachable
