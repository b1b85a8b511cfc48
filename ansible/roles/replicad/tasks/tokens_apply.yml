---
- name: Write the tokens file
  ansible.builtin.include_tasks: tokens.yml

- name: Reload the configuration
  replicad.cluster.reload:
    files: ["{{ replicad_tokens_file }}"]
  register: replicad_tokens_reload
  changed_when: replicad_tokens_reload.applied > 0
