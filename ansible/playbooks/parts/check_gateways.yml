---
# Imported by other playbooks.
- name: Check the gateways' addresses
  hosts: "{{ 'replicad_gateways' if 'replicad_gateways' in groups else '!all' }}"
  any_errors_fatal: true
  gather_facts: false
  tasks:
    - name: Skip a gateway that was not updated
      ansible.builtin.meta: end_host
      when: _replicad_failures is defined and _replicad_failures != []

    # The controller may be outside the cluster's network, and a host behind NAT may not reach its own public address.
    # An address is wrong only if neither can connect. The replication check has already used the nodes' addresses.
    - name: Connect from the gateway's host if the controller cannot
      ansible.builtin.wait_for:
        host: "{{ item.rpartition(':')[0].strip('[]') }}"
        port: "{{ item.rpartition(':')[2] }}"
        timeout: 5
        msg: >-
          The gateway is running, but neither the controller nor {{ inventory_hostname }} can connect to https://{{ item }}/.
          Set replicad_address to the address that clients use for this host, and check replicad_gateway_listen_address
          and the firewall
      loop: "{{ {'replicad_gateways': [inventory_hostname]} | replicad.cluster.gateways(hostvars) | replicad.cluster.unreachable }}"
      when: not ansible_check_mode

    - name: Read the gateway's certificate
      ansible.builtin.import_role:
        name: replicad.cluster.replicad
        tasks_from: inspect
      become: true
