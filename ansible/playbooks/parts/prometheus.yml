---
# Write the files for Prometheus. Other playbooks import this one.
- name: Write the files for Prometheus
  # The group is optional, and Ansible warns of a pattern with an unknown group.
  hosts: "{{ replicad_prometheus_pattern | default('replicad_scrapers') if 'replicad_scrapers' in groups else '!all' }}"
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_prometheus
