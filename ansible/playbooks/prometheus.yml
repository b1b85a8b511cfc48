---
# Give the hosts of the replicad_scrapers group the current nodes, CA and alerting rules, and print the lines for prometheus.yml.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: prometheus
    replicad_playbook_groups: [replicad_scrapers]

- name: Write the files for Prometheus
  ansible.builtin.import_playbook: parts/prometheus.yml
