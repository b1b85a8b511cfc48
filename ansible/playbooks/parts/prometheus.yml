---
# Write the Prometheus files. Imported by other playbooks.
- name: Write the Prometheus files
  # The group is optional, and Ansible warns about patterns with unknown groups.
  hosts: "{{ replicad_prometheus_pattern | default('replicad_scrapers') if 'replicad_scrapers' in groups else '!all' }}"
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_prometheus
