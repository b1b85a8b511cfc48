---
# Prometheus alerting rules for replicad; see docs/operate/prometheus.md.
#
# Scrape each cluster as one job whose name contains "replicad", and label its gateway targets with component="gateway".
# Scrape the node exporters of auditor and archiver hosts in a second such job, with component="auditor" or "archiver".
#
# Order matters: causes precede their effects, and "unless ALERTS" suppresses an effect while its cause is pending or
# firing.
groups:
  - name: replicad
    rules:
      # If Prometheus cannot reach the master but the workers can, ReplicadNodeDown fires instead.
      - alert: ReplicadAcceptsNoPosts
        expr: |
          group by (job) (up{job=~".*replicad.*", component!~"gateway|count|auditor|archiver"})
          unless on (job) (replicad_accepts_posts == 1 unless on (job, instance) replicad_problem{reason="not_callable"} == 1)
          unless on (job) (replicad_has_master == 1 unless on (job) replicad_is_master == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Cluster {{ $labels.job }} is not accepting posts.
          description: Run `replicad-cli status` to see which nodes are responding and what they are waiting for.

      - alert: ReplicadTwoMasters
        expr: count by (job) (replicad_is_master == 1) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} masters, whose logs diverge."
          description: Run `replicad-cli status` to find out which master to stop. Do not delete any data directory.

      - alert: ReplicadLogForked
        expr: replicad_problem{reason="fork"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has committed records that are missing on the master of {{ $labels.job }}."
          description: Run `replicad-cli status` for instructions on choosing between the two logs. Do not delete any data directory.

      # The "erasures" label makes each erasure a new alert. The long range bridges restarts and monitoring outages, and
      # the last line covers clusters without earlier samples.
      - alert: ReplicadRecordsErased
        expr: |
          count_values by (job) ("erasures",
            max by (job) (max_over_time(replicad_erasures[1h])) > (
              max by (job) (max_over_time(replicad_erasures[1d] offset 1h))
              or 0 * group by (job) (max_over_time(replicad_erasures[1h]))
            )
          )
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: Erasure {{ $labels.erasures }} removed record content from {{ $labels.job }}.
          description: Run `replicad-cli list --include-system --header replicad:type=erasure` and confirm that the orders were authorized.

      - alert: ReplicadErasurePending
        expr: group by (job) (max_over_time(replicad_problem{reason="erasure_pending"}[5m]) == 1)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: An erasure in {{ $labels.job }} has not finished, so the content may still be readable.
          description: Run `replicad-cli status` to see which node or archive it is waiting for.

      # A gap becomes permanent after 15 minutes. The second case covers a master that has stopped trying, for example
      # because the setting was removed.
      - alert: ReplicadTimestampOverdue
        expr: |
          (
            group by (job) (replicad_problem{reason="timestamp_overdue"} == 1)
            or time() - max by (job) (max_over_time(replicad_outside_timestamp_seconds[1d])) > 600
            and on (job) replicad_is_master == 1
          )
          unless on (job) ALERTS{alertname="ReplicadAcceptsNoPosts"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has had no outside timestamp for ten minutes."
          description: >-
            Run `replicad-cli status` for the last error. Fix it or add another authority, because auditors cannot verify
            the period of a gap.

      # The unit leaves the failed state during each run, which the range bridges. "for" tolerates one failed run, as
      # during a key rotation. A rewrite fails every run.
      - alert: ReplicadAuditorCheckFailed
        expr: max_over_time(node_systemd_unit_state{component="auditor", name="replicad-checkpoint.service", state="failed"}[4m]) == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The auditor host {{ $labels.instance }} cannot confirm that the log is unchanged.
          description: >-
            Run `journalctl -u replicad-checkpoint` on that host. Exit code 10 means that the log may have been rewritten, and
            14 that the keys or voters have changed.

      # Also fires if the host or its exporter is down, or if the timer does not exist.
      - alert: ReplicadAuditorSilent
        expr: |
          up{job=~".*replicad.*", component="auditor"}
          unless on (job, instance) abs(time() - node_systemd_timer_last_trigger_seconds{name="replicad-checkpoint.timer"}) < 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The auditor host {{ $labels.instance }} is not checking the log, or Prometheus cannot scrape it.
          description: Run `systemctl status replicad-checkpoint.timer prometheus-node-exporter` on that host, and check its clock.

      - alert: ReplicadNodeDown
        expr: |
          up{job=~".*replicad.*", component!~"gateway|count|auditor|archiver"} == 0
          and on (job) up{component!~"gateway|count|auditor|archiver"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape the node at {{ $labels.instance }}.
          description: >-
            Run `systemctl status replicad` on the host. If the node is running, check the Prometheus Targets page for the error.

      - alert: ReplicadDiskFull
        expr: replicad_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk on {{ $labels.instance }} is full, so the node cannot store records.
          description: >-
            Run `df -h /var/lib/replicad` on the host and grow the file system. Do not delete anything in the data directory.
            The node recovers automatically.

      - alert: ReplicadWriterRestrained
        expr: group by (job, principal) (replicad_principal_restrained == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Posts from {{ $labels.principal }} are being rejected because a disk is nearly full.
          description: >-
            Run `replicad-cli status` to find the disk. Grow the file system or, if
            `replicad-cli list --author {{ $labels.principal }} --since 1h` shows a flood, revoke the token.

      - alert: ReplicadDiskLow
        expr: |
          (replicad_disk_free_bytes + replicad_disk_reusable_bytes or replicad_disk_free_bytes) / replicad_disk_size_bytes < 0.2
          unless replicad_disk_full == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} free disk space."
          description: Run `df -h /var/lib/replicad` on the host and grow the file system. Without retention, the log grows indefinitely.

      # A node usually repairs itself within seconds.
      - alert: ReplicadLogDamaged
        expr: replicad_damaged == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: The log on {{ $labels.instance }} is corrupt and has not been repaired automatically.
          description: >-
            Run `replicad-cli status` for the reason, and check the disk. If another node has an intact log, stop this node and
            run `replicad-cli rebuild` on its host.

      # The master reports workers by name. Use the worker's own labels so that the alert survives a change of master.
      - alert: ReplicadWorkerUnreachable
        expr: |
          replicad_node_info
          and on (job, name) label_replace(replicad_worker_up == 0, "name", "$1", "worker", "(.*)")
          unless on (job, instance) ALERTS{alertname=~"Replicad(DiskFull|LogDamaged|LogForked)"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} in {{ $labels.job }} is running, but the master is not replicating to it."
          description: Run `replicad-cli status` for the reason. Check the addresses, the firewall and the certificates of both nodes.

      # The range catches intermittent problems. The excluded problems have dedicated alerts.
      - alert: ReplicadNodeProblem
        expr: |
          max_over_time(
            replicad_problem{reason!~"fork|disk_full|writer_restrained|damaged|quarantined|certificate_expiry|index_behind|erasure_pending|timestamp_overdue"}[1m]
          ) == 1
          unless (replicad_problem{reason="disk_low"} and on (job, instance) ALERTS{alertname="ReplicadDiskLow"})
          unless (replicad_problem{reason="retention_waits"} and on (job, instance) replicad_overdue_records > 0)
          unless (
            max_over_time(replicad_problem{reason="not_callable"}[1m])
            and on (job, instance) ALERTS{alertname="ReplicadWorkerUnreachable"}
          )
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports a problem: {{ $labels.reason }}."
          description: Run `replicad-cli status` for details and a remedy.

      - alert: ReplicadWorkerBehind
        expr: |
          replicad_node_info
          and on (job, name) label_replace(replicad_worker_lag_seconds > 60, "name", "$1", "worker", "(.*)")
          unless on (job, instance) ALERTS{alertname=~"Replicad(DiskFull|LogDamaged|LogForked|WorkerUnreachable)"}
          unless on (job, instance) ALERTS{alertname="ReplicadNodeProblem", reason=~"disk_slow|disk_stalled|rolled_back"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.name }} in {{ $labels.job }} is more than a minute behind the master."
          description: >-
            Run `replicad-cli status` twice. If the lag is not decreasing, check the worker's disk and network, and
            limits.catch_up_rate on the master.

      # Clusters with one or two voters are excluded because they can never tolerate a failure.
      - alert: ReplicadNoSpareVoter
        expr: |
          max by (job) (replicad_spare_voters and replicad_voters >= 3) < 1
          unless on (job) ALERTS{alertname=~"Replicad(AcceptsNoPosts|NodeDown|DiskFull|LogDamaged|LogForked|Worker.*)"}
          unless on (job) ALERTS{alertname="ReplicadNodeProblem", reason=~"disk_slow|disk_stalled|rolled_back"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Cluster {{ $labels.job }} will stop accepting posts if one more node fails.
          description: Run `replicad-cli status` and repair the node named on the last line. Add that node to the Prometheus targets.

      - alert: ReplicadRecordsInQuarantine
        expr: replicad_quarantined_records > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has quarantined records that may be missing from the log."
          description: >-
            Run `replicad-cli quarantine list` on the host. Resubmit the records with `replicad-cli quarantine resubmit ENTRY`,
            then delete the entry's files.

      # In the next three rules, "for" exceeds the range, so a single burst such as a rolling restart does not fire an
      # alert.
      - alert: ReplicadPostsFail
        expr: |
          sum by (job) (rate(replicad_posts_total{code=~"5.."}[3m])) / sum by (job) (rate(replicad_posts_total[3m])) > 0.05
          unless on (job) ALERTS{alertname="ReplicadAcceptsNoPosts"}
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of posts to {{ $labels.job }} are failing."
          description: Run `replicad-cli status`. Posts time out if their write concern needs a node that is down or slow.

      - alert: ReplicadMasterUnstable
        expr: max by (job) (increase(replicad_master_changes_total[15m])) > 2.5
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The master of {{ $labels.job }} is changing repeatedly.
          description: >-
            Run `journalctl -u replicad EVENT=campaign_started EVENT=process_paused` on the nodes. Check the network and the load on the
            hosts, or raise timeouts.failover.

      - alert: ReplicadLoginsRefused
        expr: sum by (job) (rate(replicad_authentication_failures_total[5m])) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is repeatedly rejecting requests without a valid token or certificate."
          description: Run `journalctl -u replicad EVENT=unauthorized` on the nodes to see the client addresses and reasons.

      - alert: ReplicadGatewayDown
        expr: |
          up{job=~".*replicad.*", component="gateway"} == 0
          unless on (job) ALERTS{alertname="ReplicadAcceptsNoPosts"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape the gateway at {{ $labels.instance }}.
          description: >-
            Run `systemctl status replicad-gateway` on the host. If the gateway is running, check the Prometheus Targets page for the error.

      # Fire on a single rejection, because the sender does not retry. The "token" reason is excluded because anyone can
      # trigger it.
      - alert: ReplicadEventsDropped
        expr: |
          sum by (job, source, reason) (
            increase(replicad_gateway_refusals_total{source!~"journal|other", reason=~"malformed|too_large"}[15m])
          ) > 0
          or sum by (job, source, reason) (increase(replicad_gateway_refusals_total{source="webhook", reason!="token"}[15m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A {{ $labels.job }} gateway rejected {{ $labels.source }} events ({{ $labels.reason }}), which are probably lost.
          description: Run `journalctl -u replicad-gateway EVENT=source_refused` on the gateways to see the senders and errors.

      - alert: ReplicadSenderRefused
        expr: |
          sum by (job, source, reason) (increase(replicad_gateway_refusals_total[2m])) > 0
          unless on (job, source, reason) ALERTS{alertname="ReplicadEventsDropped"}
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: A {{ $labels.job }} gateway is repeatedly rejecting {{ $labels.source }} events ({{ $labels.reason }}).
          description: >-
            Run `journalctl -u replicad-gateway EVENT=source_refused` on the gateways. Some senders drop their events after a
            minute of retries.

      # Aggregate with max so that the alert survives a change of master.
      - alert: ReplicadConsumerLate
        expr: max by (job, consumer) (replicad_consumer_lag_seconds > replicad_consumer_warn_after_seconds)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Consumer {{ $labels.consumer }} in {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
          description: Run `replicad-cli consumers` and check the consuming program. For the archiver, run `journalctl -u replicad-archive`.

      - alert: ReplicadArchiveBroken
        expr: max by (job, consumer) (replicad_archive_broken) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The archive for consumer {{ $labels.consumer }} in {{ $labels.job }} has a break that the archiver cannot repair.
          description: Run `replicad-cli status` to see the affected file and offsets. The nodes retain those records in the meantime.

      - alert: ReplicadArchiveCheckFailed
        expr: node_systemd_unit_state{component="archiver", name="replicad-archive-verify.service", state="failed"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The scheduled verification of the archive failed on {{ $labels.instance }}.
          description: Run `journalctl -u replicad-archive-verify` on that host. Exit code 10 means that the archive is corrupt.

      # A new timer has never been triggered, so check its state. The last line catches a hung run, and allows for a
      # monthly schedule.
      - alert: ReplicadArchiveCheckSilent
        expr: |
          up{job=~".*replicad.*", component="archiver"}
          unless on (job, instance) (
            node_systemd_unit_state{name="replicad-archive-verify.timer", state="active"} == 1
            unless on (job, instance, name) time() - (node_systemd_timer_last_trigger_seconds > 0) > 32 * 86400
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not verifying the archive, or Prometheus cannot scrape it."
          description: Run `systemctl status replicad-archive-verify.timer prometheus-node-exporter` on that host.

      - alert: ReplicadRetentionLate
        expr: replicad_overdue_records > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} still stores {{ $value }} records that expired more than a day ago."
          description: Run `replicad-cli status` to see what is blocking retention.

      # Rely on the node's own diagnosis, because an index is also far behind during a normal rebuild.
      - alert: ReplicadIndexBehind
        expr: replicad_problem{reason="index_behind"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The search index on {{ $labels.instance }} is not catching up, so searches are slow.
          description: Run `replicad-cli status` to see how far behind the index is and whether the disk is too full.

      # One alert for the cluster, because its certificates usually expire together.
      - alert: ReplicadCertificateExpires
        expr: |
          min by (job) (replicad_certificate_expiry_timestamp_seconds or replicad_gateway_certificate_expiry_timestamp_seconds)
          - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A certificate in {{ $labels.job }} expires in {{ $value | humanizeDuration }}.
          description: Run `replicad-cli pki renew` and copy the new files to nodes and gateways, or run the rotate_certs playbook.

      # The first line gives new clusters a two-day grace period. max_over_time includes backups of nodes that are down.
      - alert: ReplicadBackupOverdue
        expr: |
          group by (job) (last_over_time(replicad_node_info[1d] offset 2d))
          and on (job) up
          unless on (job) time() - max_over_time(replicad_last_backup_timestamp_seconds[2d]) < 2 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: No node in {{ $labels.job }} has been backed up in the last two days.
          description: Run `replicad-cli backup --out /var/backups` on a worker's host, and check the scheduled backup job.

      # Allow a week for the scrub itself. At the default rate, it takes at most three days plus its CPU time.
      - alert: ReplicadScrubOverdue
        expr: |
          time() - (replicad_last_scrub_timestamp_seconds or process_start_time_seconds) - replicad_scrub_interval_seconds > 7 * 86400
          unless replicad_damaged == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub in more than a week."
          description: >-
            Run `journalctl -u replicad EVENT=scrubbed EVENT=scrub_aborted` on its host. If limits.scrub_rate is a
            fixed rate, raise it or set it to auto.
