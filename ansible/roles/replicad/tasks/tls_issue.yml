---
# Create the new key and certificate next to the current ones and swap both in together, so that a restarting node
# always finds a matching pair.
- name: Create the new TLS key and a certificate request
  replicad.cluster.certificate_request:
    key: "{{ _replicad_tls_key_file }}.new"
    owner: "{{ _replicad_tls_owner }}"
    common_name: "{{ _replicad_tls_common_name }}"
    names: "{{ _replicad_tls_hosts | replicad.cluster.alternative_names }}"
    usages: "{{ _replicad_tls_usages }}"
  register: replicad_tls_request

- name: Issue and install the certificate
  when: not ansible_check_mode
  block:
    - name: Sign the request on the controller
      community.crypto.x509_certificate_pipe:
        csr_content: "{{ replicad_tls_request.csr }}"
        provider: ownca
        ownca_path: "{{ replicad_fleet_dir }}/ca.crt"
        # The lookup decrypts Ansible Vault files.
        ownca_privatekey_content: "{{ lookup('ansible.builtin.file', replicad_fleet_dir ~ '/ca.key') }}"
        ownca_not_before: -1h # allow for clock skew
        ownca_not_after: "{{ _replicad_ca | replicad.cluster.certificate_end(_replicad_tls_days) }}"
      register: replicad_tls_signed
      delegate_to: localhost
      become: false
      vars:
        ansible_python_interpreter: "{{ ansible_playbook_python }}"
        ansible_become: false # an inventory variable would override the keyword

    - name: Record the node's key, so that it can be revoked
      replicad.cluster.tls_keys:
        directory: "{{ replicad_fleet_dir }}"
        node: "{{ replicad_node }}"
        certificate: "{{ replicad_tls_signed.certificate }}"
      throttle: 1 # all hosts write the same file
      when: "'clientAuth' in _replicad_tls_usages"

    - name: Replace the key and the certificate together
      ansible.builtin.command:
        argv:
          - sh
          - -ec
          - cat >"$2.new"; chmod 644 "$2.new"; sync "$1.new" "$2.new"; mv "$1.new" "$1"; mv "$2.new" "$2"; sync "${2%/*}"
          - sh
          - "{{ _replicad_tls_key_file }}"
          - "{{ _replicad_tls_certificate_file }}"
        stdin: "{{ replicad_tls_signed.certificate | trim }}"
      changed_when: true
