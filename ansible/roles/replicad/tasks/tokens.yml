---
- name: Write and reload the tokens file
  replicad.cluster.configure:
    tokens: "{{ lookup('ansible.builtin.template', 'tokens.yaml.j2') }}"
    revoked: "{{ replicad_preflight.revoked }}"
    reload: true
  register: replicad_tokens_result
  when: "'error' not in replicad_host" # the preflight check could not confirm that such a host is ours
