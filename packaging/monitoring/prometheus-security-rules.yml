---
# Optional security alerts for replicad; see docs/operate/prometheus.md.
#
# The first three alerts use node metrics. The others watch jobs like the one in prometheus-count-scrape.yml.
groups:
  - name: replicad-security
    rules:
      # Nodes forget these timestamps when they restart, so this rule carries its own result forward. It ignores times
      # far in the future, which would hide silence long after a clock is corrected. The last line excludes revoked senders.
      - record: principal:replicad_last_post_timestamp_seconds:max
        expr: |
          max by (job, principal) (
            max_over_time(replicad_last_post_timestamp_seconds[10m]) > 0 < time() + 3600
            or last_over_time(principal:replicad_last_post_timestamp_seconds:max[7d])
          )
          and on (job, principal) replicad_last_post_timestamp_seconds

      - alert: ReplicadSenderSilent
        expr: |
          time() - principal:replicad_last_post_timestamp_seconds:max > 3600
          unless on (job) ALERTS{alertname="ReplicadAcceptsNoPosts", alertstate="firing"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.principal }} has posted nothing new to {{ $labels.job }} for {{ $value | humanizeDuration }}."
          description: Run `replicad-cli count --by @author --since 1h` to see who is still posting, then check the sender.

      # Gateways deny log shippers without involving a node, and do not count those denials by principal.
      - alert: ReplicadAccessDenied
        expr: |
          sum by (job, principal) (increase(replicad_access_denials_total[10m])) > 10
          or sum by (job, source) (increase(replicad_gateway_refusals_total{reason="role", source!="webhook"}[10m])) > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} is repeatedly denying access to {{ or $labels.principal "a log shipper" }}.'
          description: >-
            Run `replicad-cli list --header replicad:event=read --since 1h` to see the denied requests, if reads are audited.
            For a log shipper, run `journalctl -u replicad-gateway EVENT=source_refused` on the gateways.

      # The three cases: a reload (even if reverted before the next scrape), a restart, and a restart after a long outage.
      - alert: ReplicadAuditSettingsChanged
        expr: |
          group by (job, instance) (
            increase(replicad_audit_settings_changes_total[15m]) > 0
            or changes(replicad_audit_enabled[15m]) > 0
            or replicad_audit_enabled != last_over_time(replicad_audit_enabled[7d] offset 15m)
          )
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: The audit.events setting has changed on {{ $labels.instance }}.
          description: Run `replicad-cli list --header replicad:event=audit` to see the change, and confirm that it was authorized.

      # The range keeps the alert firing if a sender floods only some of the scrapes.
      - alert: ReplicadCountIncomplete
        expr: |
          max by (job, query, author) (max_over_time(replicad_count_skipped_author[5m]))
          or on (job) max by (job, query) (max_over_time(replicad_count_incomplete[5m])) == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }} left out records from {{ or $labels.author "unidentified senders" }}, so its alerts may miss events.'
          description: >-
            Run `replicad-cli status` to see who is behind an index backlog. Unless that sender is importing logs, treat it
            as compromised and revoke its token.

      # One working gateway is enough.
      - alert: ReplicadCountScrapeFailing
        expr: max by (job, query) (up{component="count"}) == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape {{ $labels.job }}, so the alerts on that query cannot fire.
          description: Run `replicad-cli status`. If the cluster is healthy, check the Prometheus Targets page for the error.
