---
# Internal variables. Do not set them.
# Scrapers are usually outside the replicad group, so read the cluster's variables from a node.
_replicad_prometheus_cluster: "{{ hostvars[groups['replicad'] | first] }}"
_replicad_prometheus_name: "{{ _replicad_prometheus_cluster.replicad_cluster | default('replicad') }}"
_replicad_prometheus_fleet_dir: >-
  {{ _replicad_prometheus_cluster.replicad_fleet_dir | default(_replicad_prometheus_cluster.inventory_dir ~ '/fleet') }}
_replicad_prometheus_nodes: "{{ groups | replicad.cluster.peers(hostvars, _replicad_prometheus_fleet_dir) }}"
# Path prefix for per-cluster files. The alerting rules are shared by all clusters.
_replicad_prometheus_prefix: "{{ replicad_prometheus_dir }}/{{ _replicad_prometheus_name }}"
