---
- name: Read the certificate and its key
  delegate_to: localhost
  become: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
    ansible_become: false # an inventory variable would override the keyword
  block:
    - name: Read the certificate
      community.crypto.x509_certificate_info:
        content: "{{ lookup('ansible.builtin.file', replicad_tls_certificate) }}"
      register: replicad_tls_provided

    - name: Read the key
      community.crypto.openssl_privatekey_info:
        content: "{{ lookup('ansible.builtin.file', replicad_tls_key) }}"
      register: replicad_tls_provided_key
      no_log: true

- name: Check that the certificate is for this node
  ansible.builtin.assert:
    that:
      - replicad_tls_provided.public_key == replicad_tls_provided_key.public_key
      - "'DNS:' ~ replicad_node in replicad_tls_provided.subject_alt_name | default([], true)"
      - not replicad_tls_provided.expired
    quiet: true
    fail_msg: >-
      {{ replicad_tls_certificate }} (replicad_tls_certificate) cannot be used for {{ replicad_node }}. It must match
      replicad_tls_key, not be expired (it expires {{ replicad_tls_provided.not_after }}), and have the node's name among
      its DNS names ({{ replicad_tls_provided.subject_alt_name | default([], true) | join(', ') }})

- name: Record the node's key, so that it can be revoked
  replicad.cluster.tls_keys:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    certificate: "{{ lookup('ansible.builtin.file', replicad_tls_certificate) }}"
  throttle: 1 # all hosts write the same file

- name: Install the key
  ansible.builtin.copy:
    content: "{{ lookup('ansible.builtin.file', replicad_tls_key) ~ '\n' }}"
    dest: "{{ _replicad_tls_key_file }}"
    owner: replicad
    group: replicad
    mode: "0600"
  no_log: true

- name: Install the certificate
  ansible.builtin.copy:
    src: "{{ replicad_tls_certificate }}"
    dest: "{{ _replicad_tls_certificate_file }}"
    owner: root
    group: root
    mode: "0644"
