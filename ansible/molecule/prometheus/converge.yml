---
- name: Write the files for Prometheus
  ansible.builtin.import_playbook: replicad.cluster.prometheus
