---
# These variables are documented in meta/argument_specs.yml.
replicad_prometheus_dir: /etc/prometheus/replicad
replicad_prometheus_group: prometheus
replicad_prometheus_service: prometheus.service
replicad_prometheus_token: >-
  {{ _replicad_prometheus_cluster.replicad_tokens | default([]) | selectattr('roles', 'eq', ['monitor'])
     | selectattr('token', 'defined') | map(attribute='token') | last | default('') }}
replicad_prometheus_security_alerts: false

# Pipelining cuts the SSH operations per task from three to one. It is set here so that no ansible.cfg is required.
ansible_pipelining: true # noqa: var-naming[no-role-prefix]
