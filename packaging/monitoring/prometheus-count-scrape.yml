---
# An example of a job that scrapes a count. Adjust it, and merge it into prometheus.yml; see
# docs/operate/prometheus.md.
#
# The values of the "by" fields are copied into Prometheus, outside replicad's access control and retention.
scrape_configs:
  - job_name: replicad-failures
    metrics_path: /v1/count
    params:
      format: [prometheus]
      skip_costly: ["true"] # a flood from one sender must not stop the counts of the others
      # Imported history is excluded, because the job counts by arrival time.
      q: ["event.outcome:failure NOT @header.import.history:*"]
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
        labels: {component: count, query: failures}
