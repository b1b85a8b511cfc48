---
- name: Check the cluster
  ansible.builtin.import_playbook: ../shared/verify.yml
