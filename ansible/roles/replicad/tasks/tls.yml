---
- name: Check the certificate
  replicad.cluster.certificate_info:
    key: "{{ _replicad_tls_key_file }}"
    certificate: "{{ _replicad_tls_certificate_file }}"
    owner: "{{ _replicad_tls_owner }}"
    ca: "{{ _replicad_ca }}"
    names: "{{ _replicad_tls_hosts | replicad.cluster.alternative_names }}"
    usages: "{{ _replicad_tls_usages }}"
    days: "{{ _replicad_tls_days }}"
    revoked: "{{ replicad_preflight.revoked_tls_keys }}"
  register: replicad_tls_present
  changed_when: ansible_check_mode and replicad_tls_present.problem != ''
  when: replicad_tls_certificate | length == 0

- name: Issue a new certificate or install the provided one
  ansible.builtin.include_tasks: "{{ 'tls_provided' if replicad_tls_certificate else 'tls_issue' }}.yml"
  when:
    - not _replicad_lacks_packages
    - replicad_tls_certificate | length > 0 or replicad_tls_present.problem != ''
    - not _replicad_tls_only_renews | default(false) or replicad_tls_present.is_due | default(false)
