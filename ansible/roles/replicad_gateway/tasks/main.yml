---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - _replicad_gateway_has_own_certificate == (replicad_gateway_tls_key | length > 0)
      - >-
        _replicad_gateway_has_own_certificate or replicad_gateway_plain_http | bool
        or replicad_pki_ca_certificate | default('') | length == 0
    quiet: true
    fail_msg: >-
      Set both replicad_gateway_tls_certificate and replicad_gateway_tls_key, or neither. With
      replicad_pki_ca_certificate, set both

- name: Run the preflight check
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: preflight
  when: replicad_has_passed_preflight is not defined

- name: Inspect the host and load the replicad role's variables
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: inspect
    public: true

- name: Install the package
  ansible.builtin.include_role:
    name: replicad.cluster.replicad
    tasks_from: install
  vars:
    replicad_implied_groups: [replicad_gateways]

- name: Report the service in check mode
  ansible.builtin.debug:
    msg: would configure and start replicad-gateway.service
  changed_when: true
  when: _replicad_lacks_packages

- name: Configure and start the gateway
  ansible.builtin.include_tasks: "{{ replicad_gateway_step }}.yml"
  loop: "{{ ([] if replicad_gateway_plain_http | bool else ['tls']) + ['service'] }}"
  loop_control:
    loop_var: replicad_gateway_step
  when: not _replicad_lacks_packages
