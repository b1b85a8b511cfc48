---
- name: Check that the key is the one the cluster knows
  ansible.builtin.assert:
    that: replicad_node_info == {} or replicad_public_key.stdout in replicad_known_public_keys
    quiet: true
    fail_msg: >-
      {{ replicad_key_file }} on {{ inventory_hostname }} does not match the public key of {{ replicad_node }} in
      {{ replicad_node_file }}. Restore the key from a backup of the host. If it is lost, run
      replicad.cluster.remove_worker, then replicad.cluster.add_worker, both with -e worker={{ inventory_hostname }};
      if the host is in the group master, first swap its group with that of another host
  vars:
    replicad_known_public_keys: >-
      {{ [replicad_node_info.public_key | default('')]
         + (replicad_node_info.former_keys | default([]) | map(attribute='public_key')) }}

- name: Store the public key of a new node
  ansible.builtin.include_tasks: node_file.yml
  when: replicad_node_info == {}
  vars:
    replicad_node_record: "{{ {'public_key': replicad_public_key.stdout, 'former_keys': []} }}"
