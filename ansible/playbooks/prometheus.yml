---
# Give the hosts of the group scrapers the current nodes, CA and alerting rules, and print the lines for prometheus.yml.
# Playbooks that change one of these import this one.
- name: Write the files for Prometheus
  # The group is optional, and Ansible warns of a pattern with an unknown group.
  hosts: "{{ replicad_prometheus_pattern | default('scrapers') if 'scrapers' in groups else '!all' }}"
  gather_facts: false
  become: true
  roles:
    - role: replicad.cluster.replicad_prometheus
