---
# Descriptions: meta/argument_specs.yml
replicad_prometheus_dir: /etc/prometheus/replicad
replicad_prometheus_group: prometheus
replicad_prometheus_service: prometheus.service
replicad_prometheus_token: >-
  {{ replicad_prometheus_cluster.replicad_tokens | default([]) | selectattr('roles', 'eq', ['monitor'])
     | selectattr('token', 'defined') | map(attribute='token') | last | default('') }}
