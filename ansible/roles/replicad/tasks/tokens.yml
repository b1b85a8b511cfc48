---
- name: Write and reload the tokens file
  replicad.cluster.configure:
    tokens: "{{ lookup('ansible.builtin.template', 'tokens.yaml.j2') }}"
    revoked: "{{ replicad_preflight.revoked }}"
    reload: true
  register: replicad_tokens_result
  when: "'error' not in replicad_host" # otherwise, preflight could not confirm that the host belongs to this cluster
