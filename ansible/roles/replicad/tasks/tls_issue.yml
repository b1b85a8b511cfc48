---
- name: Create the TLS key
  community.crypto.openssl_privatekey:
    path: "{{ replicad_tls_key_file }}"
    type: ECC
    curve: secp256r1
    format: pkcs8
    owner: "{{ replicad_tls_owner }}"
    group: "{{ replicad_tls_owner }}"
    mode: "0600"
  register: replicad_tls_key_result

- name: Create the certificate request
  ansible.builtin.include_tasks: tls_request.yml
  when: not (ansible_check_mode and replicad_tls_key_result is changed)
  vars:
    replicad_tls_request_key: "{{ replicad_tls_key_file }}"

- name: Read the current certificate
  ansible.builtin.slurp:
    src: "{{ replicad_tls_certificate_file }}"
  register: replicad_tls_present
  failed_when: false
  check_mode: false

- name: Sign the request
  ansible.builtin.include_role:
    name: replicad.cluster.replicad_pki
    tasks_from: sign
  vars:
    replicad_pki_csr: "{{ replicad_tls_csr.csr }}"
    replicad_pki_present: "{{ replicad_tls_present.content | default('') | b64decode }}"
    replicad_pki_days: "{{ replicad_tls_days }}"
    replicad_pki_renew_days: "{{ replicad_tls_renew_days }}"
  when: not (ansible_check_mode and replicad_tls_key_result is changed)

- name: Install the certificate
  ansible.builtin.copy:
    content: "{{ replicad_pki_certificate }}"
    dest: "{{ replicad_tls_certificate_file }}"
    owner: root
    group: root
    mode: "0644"
  when: not (ansible_check_mode and replicad_tls_key_result is changed)
