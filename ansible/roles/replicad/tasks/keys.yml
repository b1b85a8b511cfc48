---
- name: Report the signing key in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: would create {{ replicad_key_file }} and store its public key in {{ replicad_node_file }}
  when: replicad_lacks_packages

- name: Create and record the signing key
  when: not replicad_lacks_packages
  block:
    - name: Create the signing key
      ansible.builtin.command:
        argv: [replicad-cli, keys, generate, "{{ replicad_node }}", --out, "{{ replicad_key_file }}"]
        creates: "{{ replicad_key_file }}"
      register: replicad_key_result

    - name: Read the public key
      ansible.builtin.command:
        argv: [replicad-cli, keys, show, "{{ replicad_key_file }}", --node, "{{ replicad_node }}"]
      register: replicad_public_key
      changed_when: false
      check_mode: false
      when: not (ansible_check_mode and replicad_key_result is changed)

    - name: Store the public key
      ansible.builtin.include_tasks: "{{ replicad_store_key_tasks | default('keys_store') }}.yml"
      when: replicad_public_key is not skipped
