---
- name: Deploy with the default lifetime of release 0.7
  ansible.builtin.import_playbook: replicad.cluster.deploy
  vars:
    replicad_tls_days: 365
