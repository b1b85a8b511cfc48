---
- name: Check the running cluster
  ansible.builtin.import_playbook: ../shared/verify.yml

- name: Check the gateways
  hosts: gateways
  gather_facts: false
  tasks:
    - name: Post through the gateway from the controller
      ansible.builtin.uri:
        url: https://{{ ansible_host }}:8443/v1/messages
        method: POST
        body: through the gateway
        headers:
          Authorization: Bearer {{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/operator.token') }}
        ca_path: "{{ replicad_fleet_dir }}/ca.crt"
        use_proxy: false
        status_code: 201
      delegate_to: localhost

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
      ansible.builtin.include_tasks: ../shared/tasks/prove_log.yml
