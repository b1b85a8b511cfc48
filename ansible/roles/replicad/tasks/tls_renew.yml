---
# Create the new files beside the current ones and replace both together, so that a restarting node always finds a
# matching pair.
- name: Create the new TLS key
  community.crypto.openssl_privatekey:
    path: "{{ replicad_tls_key_file }}.new"
    type: ECC
    curve: secp256r1
    format: pkcs8
    owner: "{{ replicad_tls_owner }}"
    group: "{{ replicad_tls_owner }}"
    mode: "0600"
    force: true

- name: Create the certificate request
  ansible.builtin.include_tasks: tls_request.yml
  when: not ansible_check_mode
  vars:
    replicad_tls_request_key: "{{ replicad_tls_key_file }}.new"

- name: Sign the request
  ansible.builtin.include_role:
    name: replicad.cluster.replicad_pki
    tasks_from: sign
  vars:
    replicad_pki_csr: "{{ replicad_tls_csr.csr }}"
    replicad_pki_days: "{{ replicad_tls_days }}"
  when: not ansible_check_mode

- name: Write the certificate
  ansible.builtin.copy:
    content: "{{ replicad_pki_certificate }}"
    dest: "{{ replicad_tls_certificate_file }}.new"
    owner: root
    group: root
    mode: "0644"
  when: not ansible_check_mode

- name: Replace the key and the certificate together
  ansible.builtin.command:
    argv:
      - sh
      - -ec
      - mv "$1.new" "$1"; mv "$2.new" "$2"; sync -f "$2"
      - sh
      - "{{ replicad_tls_key_file }}"
      - "{{ replicad_tls_certificate_file }}"
  changed_when: true
