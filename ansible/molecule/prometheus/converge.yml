---
- name: Write the Prometheus files
  ansible.builtin.import_playbook: replicad.cluster.prometheus
