---
# Optional security alerts for replicad; see docs/operate/security-alerts.md.
#
# The first three alerts use node metrics. The others require the jobs in prometheus-count-scrape.yml.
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

      # Use max, not sum: all gateways report the same records, and one connection can log both actions. The value includes
      # collapsed repetitions. The number of records covers jobs without `sum`, and envelopes with their own event.count.
      - record: job:replicad_ssh_failures:max
        expr: max by (job, query) ({__name__=~"replicad_count_(records|value)", query=~"ssh(-networks|-accounts)?"})
      - record: value:replicad_ssh_failures:max
        expr: max by (job, query, value) ({__name__=~"replicad_count_group_(records|value)", query=~"ssh(-networks|-accounts)?"})

      # The range keeps the alert firing through a failed scrape. If grouping failed, all failures count as one unknown address.
      - alert: ReplicadSshBruteForce
        expr: |
          (
            max by (job, value) (max_over_time(value:replicad_ssh_failures:max{query="ssh"}[5m]))
            or on (job) max by (job) (max_over_time(job:replicad_ssh_failures:max{query="ssh"}[5m]))
          ) > 20
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} SSH logins from {{ or $labels.value "unknown addresses" }} failed within 10 minutes.'
          description: Run `replicad-cli list event.action:ssh_login --since 1h` and check whether a login from that address succeeded.

      # IPv6 networks are merged into their /48, because one customer often controls all of it.
      - alert: ReplicadSshNetworkBruteForce
        expr: |
          (
            sum by (job, network) (label_replace(
              label_replace(max_over_time(value:replicad_ssh_failures:max{query="ssh-networks"}[5m]), "network", "$1", "value", "(.*)"),
              "network", "$1$2::/48", "value", "([^:]+:[^:]+)(?::0|(:[^:]+))?:.*"
            ))
            or on (job) max by (job) (max_over_time(job:replicad_ssh_failures:max{query="ssh-networks"}[5m]))
          ) > 50
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} SSH logins from {{ or $labels.network "unknown networks" }} failed recently.'
          description: Run `replicad-cli list event.action:ssh_login --since 1h` and check whether a login from that network succeeded.

      - alert: ReplicadSshAccountBruteForce
        expr: |
          (
            max by (job, value) (max_over_time(value:replicad_ssh_failures:max{query="ssh-accounts"}[5m]))
            or on (job) max by (job) (max_over_time(job:replicad_ssh_failures:max{query="ssh-accounts"}[5m]))
          ) > 50
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} SSH logins as {{ or $labels.value "unidentified accounts" }} failed within 10 minutes.'
          description: Run `replicad-cli list event.action:ssh_login --since 1h` and check whether a login to that account succeeded.

      # Detects attacks that are spread over both networks and accounts. Keep this threshold below 100 (the number of reported
      # groups) times the lowest one above, so that it also fires whenever truncation could hide a group that exceeds its own.
      - alert: ReplicadSshFailuresHigh
        expr: max by (job) (max_over_time(job:replicad_ssh_failures:max{query="ssh"}[5m])) > 200
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} counted {{ $value }} failed or aborted SSH logins within 10 minutes."
          description: Run `replicad-cli count event.action:ssh_login --by user.name --by event.outcome --since 1h` to see the targets.

      # A wrong stream or an unrecognized log format would otherwise look like an absence of attacks.
      - alert: ReplicadSshLogsMissing
        expr: max by (job) (replicad_count_records{query="ssh-logs"}) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} finds no SSH logins, successful or not, so the SSH alerts may be unable to fire."
          description: >-
            Run `replicad-cli count event.action:ssh_login --by @stream --since 7d` and check that the count token can read
            those streams. If there are none, log in through SSH and check that the sshd logs arrive.

      # Each cluster needs all three jobs, but upgrading these rules does not add them to prometheus.yml.
      - alert: ReplicadSshJobsMissing
        expr: |
          3 * max(count by (query) (group by (job, query) (up{component="count", query=~"ssh(-networks|-accounts)?"})))
          > count(group by (job, query) (up{component="count", query=~"ssh(-networks|-accounts)?"}))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Some SSH scrape jobs are missing from prometheus.yml, so their alerts cannot fire.
          description: >-
            Run `systemctl reload prometheus` after replacing all SSH jobs with those in prometheus-count-scrape.yml, or with
            those that the deploy playbook prints.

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
