---
# Install the packages and create the signing key. Every configuration lists all public keys, so this runs on all hosts
# first. Requires check.yml.
- name: Install the packages
  ansible.builtin.import_tasks: install.yml

# Before the first public key is recorded: from then on, the cluster is not new.
- name: Create the id key of a new cluster
  replicad.cluster.fleet_token:
    path: "{{ replicad_id_key_file }}"
    kind: id_key
  when:
    - inventory_hostname == ansible_play_batch | first
    - replicad_key_event is not defined # neither a restore nor an added node
    - replicad_is_new_cluster

- name: Create the signing key
  replicad.cluster.signing_key:
    node: "{{ replicad_node }}"
    path: "{{ replicad_key_file }}"
  register: replicad_key

- name: Record the public key
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: "{{ replicad_key_event | default('key') }}"
    value: "{{ replicad_key.public_key }}"
  when: replicad_key.public_key != ''

- name: Record the source addresses
  ansible.builtin.import_tasks: source_addresses.yml
