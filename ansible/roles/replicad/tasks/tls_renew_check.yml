---
- name: Check that the cluster's CA issues the certificate
  ansible.builtin.assert:
    that: replicad_tls_certificate | length == 0
    quiet: true
    fail_msg: >-
      Nothing was changed: your own PKI issued the certificate of {{ replicad_node }}. Replace the files
      {{ replicad_tls_certificate }} and {{ replicad_tls_key }} and run replicad.cluster.deploy

- name: Read the certificate
  ansible.builtin.slurp:
    src: "{{ replicad_tls_certificate_file }}"
  register: replicad_tls_present
  check_mode: false

- name: Store the certificate
  ansible.builtin.set_fact:
    replicad_tls_installed: {node: "{{ replicad_node }}", certificate: "{{ replicad_tls_present.content | b64decode }}"}
    replicad_in_this_run: true
