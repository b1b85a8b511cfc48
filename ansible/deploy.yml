---
# Shortcut for `ansible-playbook replicad.cluster.deploy` in a source checkout.
- name: Deploy
  ansible.builtin.import_playbook: replicad.cluster.deploy
