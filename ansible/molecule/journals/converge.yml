---
- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy

- name: Send the journals
  ansible.builtin.import_playbook: replicad.cluster.journals
