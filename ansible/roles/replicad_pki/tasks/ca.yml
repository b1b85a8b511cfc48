---
# Create <replicad_pki_ca_path>.key and <replicad_pki_ca_path>.crt, which must not exist yet.
- name: Report the CA in check mode
  ansible.builtin.debug:
    msg: would create the CA {{ replicad_pki_ca_name }} in {{ replicad_pki_dir }}
  changed_when: true
  when: ansible_check_mode

- name: Create a CA
  when: not ansible_check_mode
  block:
    - name: Create the CA key
      community.crypto.openssl_privatekey:
        path: "{{ replicad_pki_ca_path }}.key"
        type: ECC
        curve: secp256r1
        format: pkcs8
        mode: "0600"

    - name: Create the CA certificate request
      community.crypto.openssl_csr_pipe:
        privatekey_path: "{{ replicad_pki_ca_path }}.key"
        common_name: "{{ replicad_pki_ca_name }}"
        basic_constraints: ["CA:TRUE", "pathlen:0"]
        basic_constraints_critical: true
        key_usage: [keyCertSign, cRLSign]
        key_usage_critical: true
        use_common_name_for_san: false
      register: replicad_pki_ca_csr
      changed_when: false

    - name: Create the CA certificate
      community.crypto.x509_certificate:
        path: "{{ replicad_pki_ca_path }}.crt"
        csr_content: "{{ replicad_pki_ca_csr.csr }}"
        privatekey_path: "{{ replicad_pki_ca_path }}.key"
        provider: selfsigned
        selfsigned_not_before: -1h # allow for clock skew
        selfsigned_not_after: "+{{ replicad_pki_ca_days }}d"
        mode: "0644"
