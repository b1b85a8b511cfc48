---
argument_specs:
  main:
    short_description: Write the targets and alerting rules for an existing Prometheus
    description: Prints the lines for prometheus.yml, and never changes that file.
    options:
      replicad_prometheus_dir:
        description: Directory for the files. Several clusters can share it.
        type: path
        default: /etc/prometheus/replicad
      replicad_prometheus_group:
        description: Group of the user that Prometheus runs as. It may read the token.
        type: str
        default: prometheus
      replicad_prometheus_service:
        description: The systemd unit to reload when the rules change; empty if you reload Prometheus yourself.
        type: str
        default: prometheus.service
      replicad_prometheus_token:
        description: >-
          The token with which Prometheus reads the metrics. Default is the last token in replicad_tokens whose only
          role is monitor.
        type: str
        no_log: true
