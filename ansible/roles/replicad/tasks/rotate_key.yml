---
# Run the `replicad-cli keys rotate` step named in replicad_rotate_step, and record the node's public keys.
- name: Run replicad-cli keys rotate {{ replicad_rotate_step }}
  replicad.cluster.cli:
    arguments: [keys, rotate, "{{ replicad_rotate_step }}", --key, "{{ _replicad_key_file }}", --timeout, 10s]
    addresses: "{{ _replicad_addresses }}"
    token: "{{ replicad_operator_token }}"
    read_only: "{{ replicad_rotate_step == 'status' }}"
    background: "{{ replicad_rotate_step == 'retire' }}" # it may have to read every batch
  register: replicad_rotate

- name: Record the node's public keys
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: "{{ replicad_node }}"
    event: "{{ replicad_rotate_step }}"
    value: "{{ replicad_rotate.objects | first }}"
  when: replicad_rotate_step != 'status' and not ansible_check_mode
