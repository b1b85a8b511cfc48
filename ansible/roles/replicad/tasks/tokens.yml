---
- name: Create the operator's token
  ansible.builtin.include_tasks: tokens_operator.yml

- name: Report the tokens file in check mode
  ansible.builtin.include_tasks: check_mode_new_host.yml
  vars:
    replicad_check_mode_message: >-
      would write {{ replicad_tokens_file }} with
      {{ (['operator'] + (replicad_tokens | map(attribute='name'))) | unique | join(', ') }}
  when: replicad_lacks_packages or replicad_operator_token_result is changed and ansible_check_mode

- name: Write the tokens file
  ansible.builtin.template:
    src: tokens.yaml.j2
    dest: "{{ replicad_tokens_file }}"
    owner: root
    group: replicad
    mode: "0640"
    validate: replicad-cli tokens list --file %s
  when: not (replicad_lacks_packages or replicad_operator_token_result is changed and ansible_check_mode)
