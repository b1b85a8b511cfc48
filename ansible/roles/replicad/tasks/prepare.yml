---
# Install the packages and create the signing key. Every configuration lists all public keys, so this runs on all hosts
# first. Requires preflight.yml.
- name: Install the packages
  ansible.builtin.import_tasks: install.yml

- name: Create the signing key
  replicad.cluster.signing_key:
    node: "{{ replicad_node }}"
    path: "{{ _replicad_key_file }}"
  register: replicad_key

- name: Record the public key
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: "{{ replicad_key_event | default('new_log' if replicad_preflight.new_log else 'key') }}"
    value: >-
      {{ {'public_key': replicad_key.public_key, 'size': _replicad_keys_end} if replicad_key_event | default('') == 'replaced'
         else replicad_key.public_key }}
  when: replicad_key.public_key != ''

- name: Record the source addresses
  ansible.builtin.import_tasks: source_addresses.yml
