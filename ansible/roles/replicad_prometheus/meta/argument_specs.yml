---
argument_specs:
  main:
    short_description: Write scrape targets and alerting rules for an existing Prometheus server
    description: Prints a snippet to add to prometheus.yml, but never modifies that file.
    options:
      replicad_prometheus_dir:
        description: Directory for the generated files. Several clusters can share it.
        type: path
        default: /etc/prometheus/replicad
      replicad_prometheus_group:
        description: Group that Prometheus runs as, which is granted read access to the token.
        type: str
        default: prometheus
      replicad_prometheus_service:
        description: The systemd unit to reload when the rules change; empty if you reload Prometheus yourself.
        type: str
        default: prometheus.service
      replicad_prometheus_token:
        description: >-
          Token that Prometheus uses to scrape the metrics. Defaults to the last token in replicad_tokens whose only
          role is monitor.
        type: str
        no_log: true
      replicad_prometheus_security_alerts:
        description: Whether to install the security alerts.
        type: bool
        default: false
