---
- name: Issue a certificate with the cluster's CA
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: "{{ 'tls_issue' if replicad_gateway_renews | default(false) else 'tls' }}"
  vars:
    _replicad_tls_key_file: "{{ _replicad_gateway_dir }}/tls.key"
    _replicad_tls_certificate_file: "{{ _replicad_gateway_dir }}/tls.crt"
    replicad_tls_certificate: "" # ignore any custom certificate for a node on the same host
    _replicad_tls_days: "{{ replicad_gateway_tls_days }}"
    _replicad_tls_owner: replicad-gateway
    _replicad_tls_common_name: replicad-gateway
    _replicad_tls_hosts: "{{ [replicad_address] + replicad_gateway_tls_names }}"
    _replicad_tls_usages: [serverAuth] # so that nodes do not accept it as a client certificate
  when: not _replicad_gateway_has_own_certificate

- name: Install your own certificate
  when: _replicad_gateway_has_own_certificate
  block:
    - name: Install the key
      ansible.builtin.copy:
        src: "{{ replicad_gateway_tls_key }}"
        dest: "{{ _replicad_gateway_dir }}/tls.key"
        owner: replicad-gateway
        group: replicad-gateway
        mode: "0600"
      diff: false

    - name: Install the certificate
      ansible.builtin.copy:
        src: "{{ replicad_gateway_tls_certificate }}"
        dest: "{{ _replicad_gateway_dir }}/tls.crt"
        owner: root
        group: root
        mode: "0644"

    # On a mismatch, a reload would report success but keep the old certificate.
    - name: Check that the key matches the certificate
      ansible.builtin.command:
        argv: [python3, -Ic, "import ssl; ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain('tls.crt', 'tls.key')"]
        chdir: "{{ _replicad_gateway_dir }}"
      changed_when: false
