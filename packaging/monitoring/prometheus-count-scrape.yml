---
# The scrape job for the SSH alerts. Merge it into prometheus.yml; see docs/operate/security-alerts.md.
#
# WARNING: the values of the "by" fields are copied into Prometheus, outside replicad's access control and retention.
scrape_configs:
  - job_name: replicad-ssh
    metrics_path: /v1/count
    params:
      format: [prometheus]
      # Servers that accept only keys log ssh_abort instead of a failed login.
      q: ["(event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort"]
      by: [source.ip, event.action]
      since: [10m]
    scrape_interval: 1m
    scrape_timeout: 35s # the gateway times out after 30s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/replicad-ca.crt
    authorization:
      credentials_file: /etc/prometheus/replicad-count.token
    static_configs:
      - targets: ["gateway.example.org:8443"]
        labels: {component: count, query: ssh}
