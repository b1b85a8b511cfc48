---
- name: Write and reload the tokens file
  replicad.cluster.configure:
    tokens: "{{ lookup('ansible.builtin.template', 'tokens.yaml.j2') }}"
    keep_principals: "{{ replicad_kept_principals }}"
    reload: true
  register: replicad_tokens_result
