---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check the metrics
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Read the node's metrics on its host
      ansible.builtin.uri:
        url: http://127.0.0.1:9469/metrics
        use_proxy: false
        return_content: true
      register: verify_metrics
      failed_when: ('replicad_node_info{name="' ~ inventory_hostname ~ '"} 1') not in verify_metrics.content

- name: Check the gateways
  hosts: gateways
  gather_facts: false
  tasks:
    - name: Post through the gateway from the controller
      ansible.builtin.uri:
        url: https://{{ ansible_host }}:8443/v1/messages?id=body # needs the id key that the nodes name
        method: POST
        body: through the gateway
        headers:
          Authorization: Bearer {{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}
        ca_path: "{{ replicad_fleet_dir }}/ca.crt"
        use_proxy: false
        status_code: [200, 201] # 200 for a duplicate
      delegate_to: localhost

    - name: Check that the gateway has an id key
      ansible.builtin.command: grep ^REPLICAD_GATEWAY_ID_KEY= /etc/default/replicad-gateway
      changed_when: false

    - name: Check that the gateway's certificate is not for clients or nodes
      community.crypto.x509_certificate_info:
        path: /etc/replicad-gateway/tls.crt
      register: verify_certificate
      failed_when: >-
        verify_certificate.extended_key_usage != ['TLS Web Server Authentication']
        or verify_certificate.subject_alt_name != ['IP:' ~ ansible_host]

- name: Verify the logs
  hosts: replicad
  gather_facts: false
  tasks:
    - name: Verify the log
      ansible.builtin.include_tasks: ../shared/tasks/verify_log.yml
