---
- name: Read the issuers of the nodes' certificates
  community.crypto.x509_certificate_info:
    content: "{{ replicad_pki_node.certificate }}"
  loop: "{{ replicad_pki_installed }}"
  loop_control:
    loop_var: replicad_pki_node
    label: "{{ replicad_pki_node.node }}"
  register: replicad_pki_issued

- name: Read the new CA's certificate
  community.crypto.x509_certificate_info:
    path: "{{ replicad_pki_dir }}/ca-next.crt"
  register: replicad_pki_new

- name: Check that no node still uses the old CA
  ansible.builtin.assert:
    that: replicad_pki_nodes_with_old_ca == []
    quiet: true
    fail_msg: >-
      Nothing was changed: the old CA issued the certificate of {{ replicad_pki_nodes_with_old_ca | join(', ') }}. Repeat the
      issue stage first
  vars:
    replicad_pki_nodes_with_old_ca: >-
      {{ replicad_pki_issued.results | rejectattr('authority_key_identifier', 'eq', replicad_pki_new.subject_key_identifier)
         | map(attribute='replicad_pki_node.node') }}

- name: Trust only the new CA
  ansible.builtin.copy:
    src: "{{ replicad_pki_dir }}/ca-next.crt"
    dest: "{{ replicad_pki_dir }}/ca.crt"
    mode: "0644"
