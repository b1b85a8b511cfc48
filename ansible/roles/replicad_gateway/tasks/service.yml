---
- name: Install the CA certificate
  ansible.builtin.copy:
    src: "{{ replicad_fleet_dir }}/ca.crt"
    dest: "{{ _replicad_gateway_dir }}/ca.crt"
    owner: root
    group: root
    mode: "0644"

- name: Install the ID key
  ansible.builtin.copy:
    src: "{{ _replicad_id_key_file }}"
    dest: "{{ _replicad_gateway_dir }}/id.key"
    owner: replicad-gateway
    group: replicad-gateway
    mode: "0600"
  diff: false
  when: _replicad_id_key != ''

- name: Warn if the cluster has no ID key
  ansible.builtin.debug:
    msg: >-
      WARNING: this cluster has no ID key, so anyone who sees the ID of an event from a source can test guesses about its content.
      See "The ID key" in docs/operate/gateway.md
  when: _replicad_id_key == ''

- name: Write the settings
  ansible.builtin.template:
    src: default.j2
    dest: /etc/default/replicad-gateway
    owner: root
    group: root
    mode: "0644"
  register: replicad_gateway_settings

- name: Look for a restart that an interrupted run has missed
  replicad.cluster.service_info:
    name: replicad-gateway.service
    files: [/etc/default/replicad-gateway]
  register: _replicad_gateway_service

# Always reload: an interrupted run may have written certificates without loading them.
- name: Start, restart or reload the gateway
  ansible.builtin.systemd_service:
    name: replicad-gateway.service
    enabled: true
    state: "{{ 'restarted' if replicad_gateway_settings is changed or _replicad_gateway_service.outdated else 'reloaded' }}"
  register: replicad_gateway_unit
  changed_when: >-
    replicad_gateway_settings is changed or replicad_gateway_unit.status.ActiveState != 'active'
    or replicad_gateway_unit.status.UnitFileState != 'enabled'

- name: Wait until the gateway can reach a node
  ansible.builtin.uri:
    url: >-
      {{ 'http' if replicad_gateway_plain_http | bool else 'https' }}://{{ replicad_gateway_host }}:{{
      replicad_gateway_port }}/readyz
    validate_certs: false # a custom certificate may not cover this address, and the request contains no secrets
    use_proxy: false
    status_code: [200, 503] # the gateway also returns 503 while the cluster cannot commit
    return_content: true
  vars:
    replicad_gateway_host: >-
      {{ {'0.0.0.0': '127.0.0.1', '::': '::1'}.get(replicad_gateway_listen_address, replicad_gateway_listen_address)
         | replicad.cluster.bracketed }}
  register: replicad_gateway_ready
  until: replicad_gateway_ready is succeeded and 'no node answers' not in replicad_gateway_ready.content
  retries: "{{ replicad_ready_timeout }}"
  delay: 1
  when: not ansible_check_mode
