---
- name: Write the Prometheus files
  hosts: replicad_scrapers
  gather_facts: false
  roles:
    - role: replicad.cluster.replicad_prometheus
