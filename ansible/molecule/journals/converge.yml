---
- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
