---
- name: Prepare the archivers
  ansible.builtin.import_playbook: ../shared/trust_controller.yml

- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
