---
# Internal variables. Do not set them.
# Scrapers are usually outside the replicad group, so read the cluster's variables from a node.
replicad_prometheus_cluster: "{{ hostvars[groups['replicad'] | first] }}"
replicad_prometheus_name: "{{ replicad_prometheus_cluster.replicad_cluster | default('replicad') }}"
replicad_prometheus_fleet_dir: >-
  {{ replicad_prometheus_cluster.replicad_fleet_dir | default(replicad_prometheus_cluster.inventory_dir ~ '/fleet') }}
replicad_prometheus_nodes: "{{ groups | replicad.cluster.peers(hostvars, replicad_prometheus_fleet_dir) }}"
# Path prefix for per-cluster files. The alerting rules are shared by all clusters.
replicad_prometheus_prefix: "{{ replicad_prometheus_dir }}/{{ replicad_prometheus_name }}"
replicad_prometheus_count_jobs: "{{ (lookup('ansible.builtin.file', 'prometheus-count-scrape.yml') | from_yaml).scrape_configs }}"
