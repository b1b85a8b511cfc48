---
# Run the step replicad_rotate_step of `replicad-cli keys rotate`. Store its result in replicad_rotate and the keys in
# the fleet directory.
- name: Run replicad-cli keys rotate {{ replicad_rotate_step }}
  replicad.cluster.cli:
    arguments: [keys, rotate, "{{ replicad_rotate_step }}", --key, "{{ replicad_key_file }}", --timeout, 10s]
    addresses: "{{ replicad_peers | map(attribute='address') }}"
    ca: "{{ replicad_ca_file }}"
    token: "{{ replicad_operator_token }}"
    read_only: "{{ replicad_rotate_step == 'status' }}"
  register: replicad_rotate_result

- name: Store the result
  ansible.builtin.set_fact:
    replicad_rotate: "{{ replicad_rotate_result.objects | first | default({}) }}"

- name: Store the node's public keys
  ansible.builtin.include_tasks: node_file.yml
  when:
    - replicad_rotate_step != 'status'
    - not ansible_check_mode
  vars:
    replicad_node_record: >-
      {{ replicad_node_info | replicad.cluster.with_rotated_keys(replicad_rotate, is_over=replicad_rotate_step == 'retire') }}
