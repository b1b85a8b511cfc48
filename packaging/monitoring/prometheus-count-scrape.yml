---
# The scrape jobs for the SSH alerts. Merge them into prometheus.yml; see docs/operate/security-alerts.md.
#
# WARNING: the values of the "by" fields are copied into Prometheus, outside replicad's access control and retention.
scrape_configs:
  - job_name: replicad-ssh
    metrics_path: /v1/count
    params:
      format: [prometheus]
      skip_costly: ["true"] # a flood from one sender must not disable the alerts for the others
      # Servers that accept only keys log ssh_abort instead of a failed login.
      # A negative count, which only a forged record can have, would cancel out real failures.
      # Imported history is excluded, because the jobs count by arrival time.
      q:
        - >-
          @program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort) NOT event.count:<0
          NOT @header.import.history:*
      by: [source.ip, event.action]
      sum: [event.count]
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

  - job_name: replicad-ssh-networks
    metrics_path: /v1/count
    params:
      format: [prometheus]
      skip_costly: ["true"]
      q:
        - >-
          @program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort) NOT event.count:<0
          NOT @header.import.history:*
          source.network:*
      by: [source.network, event.action]
      sum: [event.count]
      since: [10m]
    scrape_interval: 1m
    scrape_timeout: 35s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/replicad-ca.crt
    authorization:
      credentials_file: /etc/prometheus/replicad-count.token
    static_configs:
      - targets: ["gateway.example.org:8443"]
        labels: {component: count, query: ssh-networks}

  # Counts only existing accounts, because an unknown name may be a password that was typed at the wrong prompt.
  - job_name: replicad-ssh-accounts
    metrics_path: /v1/count
    params:
      format: [prometheus]
      skip_costly: ["true"]
      q:
        - >-
          @program:sshd ((event.action:ssh_login event.outcome:failure) OR event.action:ssh_abort) NOT event.count:<0
          NOT @header.import.history:*
          user.name:* NOT ssh.invalid_user:true
      by: [user.name, event.action]
      sum: [event.count]
      since: [10m]
    scrape_interval: 1m
    scrape_timeout: 35s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/replicad-ca.crt
    authorization:
      credentials_file: /etc/prometheus/replicad-count.token
    static_configs:
      - targets: ["gateway.example.org:8443"]
        labels: {component: count, query: ssh-accounts}

  # Checks that the jobs above can see sshd logs at all, so it must use the same token.
  - job_name: replicad-ssh-logs
    metrics_path: /v1/count
    params:
      format: [prometheus]
      skip_costly: ["true"]
      q: ["@program:sshd event.action:(ssh_login OR ssh_abort) NOT @header.import.history:*"]
      since: [7d]
    scrape_interval: 1m
    scrape_timeout: 35s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/replicad-ca.crt
    authorization:
      credentials_file: /etc/prometheus/replicad-count.token
    static_configs:
      - targets: ["gateway.example.org:8443"]
        labels: {component: count, query: ssh-logs}
