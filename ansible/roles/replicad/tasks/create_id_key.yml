---
# Release 0.3 refuses a configuration with the key's fingerprint.
- name: Check whether the installed release supports an id key
  ansible.builtin.command: replicad-cli keys generate-id --help
  register: replicad_id_key_help
  changed_when: false
  failed_when: replicad_id_key_help.rc not in [0, 2] # 2: no such command

- name: Create the id key on the controller
  replicad.cluster.fleet_token:
    path: "{{ replicad_id_key_file }}"
    kind: id_key
  when: replicad_id_key_help.rc == 0
