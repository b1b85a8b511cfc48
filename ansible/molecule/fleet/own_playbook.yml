---
# A user's playbook whose role variables differ from those that its first play checked.
- name: Check the cluster
  ansible.builtin.import_playbook: replicad.cluster.tokens

- name: Deploy with a revoked token
  hosts: replicad_master
  gather_facts: false
  vars:
    replicad_tokens: ["{{ shop }}"]
  roles:
    - role: replicad.cluster.replicad_master
