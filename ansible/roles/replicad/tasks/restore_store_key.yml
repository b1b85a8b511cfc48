---
# A host that lost its signing key gets a new one. The old public key stays valid for the restored records.
- name: Store the public key of a node that still has its key
  ansible.builtin.include_tasks: keys_store.yml
  when: replicad_node_info == {} or replicad_node_info.public_key == replicad_public_key.stdout

- name: Store the new and the old public key
  ansible.builtin.include_tasks: node_file.yml
  when: replicad_node_info != {} and replicad_node_info.public_key != replicad_public_key.stdout
  vars:
    replicad_node_record: "{{ replicad_node_info | replicad.cluster.with_new_key(replicad_public_key.stdout) }}"
