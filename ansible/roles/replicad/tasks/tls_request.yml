---
# Create a certificate request for this node, signed by replicad_tls_request_key.
- name: Create the certificate request
  community.crypto.openssl_csr_pipe:
    privatekey_path: "{{ replicad_tls_request_key }}"
    common_name: "{{ replicad_tls_common_name }}"
    subject_alt_name: "{{ replicad_tls_hosts | replicad.cluster.alternative_names }}"
    basic_constraints: ["CA:FALSE"]
    basic_constraints_critical: true
    key_usage: [digitalSignature]
    key_usage_critical: true
    extended_key_usage: "{{ replicad_tls_usages }}"
  register: replicad_tls_csr
  changed_when: false
  check_mode: false
