---
# Write the node's configuration and firewall rules. Requires preflight.yml. If prepare.yml has run on the host, the CA
# bundle is written as well.
- name: Check that all public keys are known
  ansible.builtin.assert:
    that: ansible_check_mode or _replicad_peers_unknown == []
    quiet: true
    fail_msg: >-
      {{ replicad_fleet_dir }}/nodes is missing the public key of {{ _replicad_peers_unknown | join(', ') }}, and every
      configuration needs it. Run replicad.cluster.deploy without --limit first

- name: Write the configuration
  replicad.cluster.configure:
    ca: "{{ _replicad_ca if replicad_key is defined else omit }}"
    tokens: "{{ lookup('ansible.builtin.template', 'tokens.yaml.j2') if replicad_preflight.installs_tokens else omit }}"
    timestamp_ca: >-
      {{ lookup('ansible.builtin.file', replicad_timestamp_ca_file | expanduser | realpath, rstrip=false)
         if replicad_timestamp_urls else omit }}
    issuer_cas: "{{ _replicad_issuer_cas.values() | list }}"
    revoked: "{{ replicad_preflight.revoked }}"
    revoked_tls_keys: "{{ replicad_preflight.unused_tls_keys }}"
    config: "{{ lookup('ansible.builtin.template', 'replicad.yaml.j2') }}"
    reload: "{{ replicad_reloads | default(false) }}"

- name: Set or remove the proxy for outside timestamps
  ansible.builtin.blockinfile:
    path: /etc/replicad/node.env
    block: |
      http_proxy={{ replicad_timestamp_proxy }}
      https_proxy={{ replicad_timestamp_proxy }}
    state: "{{ 'present' if replicad_timestamp_proxy else 'absent' }}"
    create: true
    mode: "0600"
  no_log: true # the URL may contain a password, and the file a token

- name: Remove the copy of the log that a crash during seeding has left
  ansible.builtin.import_tasks: remove_seed_copy.yml
  vars:
    replicad_seed_sender: {host: "{{ inventory_hostname }}"}

- name: Set up or remove the firewall
  ansible.builtin.include_tasks: firewall_{{ 'on' if replicad_firewall | bool else 'off' }}.yml
  when: (replicad_firewall | bool or replicad_host.has_firewall) and not _replicad_lacks_packages
