---
# Update the targets, CA certificate and alerting rules on the replicad_scrapers hosts, and print the snippet to add to
# prometheus.yml.
- name: Run the preflight check
  ansible.builtin.import_playbook: parts/preflight.yml
  vars:
    replicad_playbook: prometheus
    replicad_playbook_groups: [replicad_scrapers]

- name: Write the Prometheus files
  ansible.builtin.import_playbook: parts/prometheus.yml

- name: Report what is left to do
  ansible.builtin.import_playbook: parts/report.yml
