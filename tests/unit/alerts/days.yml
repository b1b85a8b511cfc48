# `promtool test rules` cases for alerts that take days to fire. Time starts at 0, with one sample per hour.
rule_files: [../../../packaging/monitoring/prometheus-rules.yml]
evaluation_interval: 1h
tests:
  - name: certificates that expire on day 15 and 16 are renewed on day 3
    interval: 1h
    input_series:
      - {series: 'replicad_certificate_expiry_timestamp_seconds{job="replicad",instance="a"}', values: 1296000x71 31536000x1}
      - {series: 'replicad_certificate_expiry_timestamp_seconds{job="replicad",instance="b"}', values: 1382400x71 31536000x1}
    alert_rule_test:
      - {eval_time: 1d, alertname: ReplicadCertificateExpires}
      - eval_time: 60h
        alertname: ReplicadCertificateExpires
        exp_alerts:
          - exp_labels: {job: replicad, severity: warning}
            exp_annotations:
              summary: A certificate in replicad expires in 12d 12h 0m 0s.
              description: Run `replicad-cli pki renew` and copy the new files to nodes and gateways, or run the rotate_certs playbook.
      - {eval_time: 3d, alertname: ReplicadCertificateExpires}

  - name: the node's certificate was renewed, but not the gateway's
    interval: 1h
    input_series:
      - {series: 'replicad_certificate_expiry_timestamp_seconds{job="replicad",instance="a"}', values: 31536000x72}
      - {series: 'replicad_gateway_certificate_expiry_timestamp_seconds{job="replicad",instance="g"}', values: 1296000x72}
    promql_expr_test:
      - eval_time: 60h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadCertificateExpires"}', value: 1}]

  - name: a new cluster has its first backup on day 3
    interval: 1h
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 1x72}
      - {series: 'replicad_node_info{job="replicad",instance="a"}', values: 1x72}
      - {series: 'replicad_accepts_posts{job="replicad",instance="a"}', values: 1x72}
      - {series: 'replicad_last_backup_timestamp_seconds{job="replicad",instance="a"}', values: _x72 259200}
    promql_expr_test:
      - {eval_time: 47h, expr: ALERTS}
      - eval_time: 49h
        expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadBackupOverdue"}', value: 1}]
      - {eval_time: 3d, expr: ALERTS}

  - name: the backup from day 1 counts even though its node is gone; the cluster is removed on day 4
    interval: 1h
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 1x95}
      - {series: 'replicad_node_info{job="replicad",instance="a"}', values: 1x95}
      - {series: 'replicad_accepts_posts{job="replicad",instance="a"}', values: 1x95}
      - {series: 'replicad_last_backup_timestamp_seconds{job="replicad",instance="a"}', values: 0x95}
      - {series: 'replicad_last_backup_timestamp_seconds{job="replicad",instance="b"}', values: _x24 86400x1}
    promql_expr_test:
      - {eval_time: 71h, expr: ALERTS}
      - {eval_time: 73h, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadBackupOverdue"}', value: 1}]}
      - {eval_time: 4d, expr: ALERTS}

  - name: a completes its first scrub on day 10, b completes one on day 1 and one on day 10, c does not scrub
    interval: 1h
    input_series:
      - {series: 'process_start_time_seconds{job="replicad",instance="a"}', values: 0x240}
      - {series: 'process_start_time_seconds{job="replicad",instance="b"}', values: 0x240}
      - {series: 'process_start_time_seconds{job="replicad",instance="c"}', values: 0x240}
      - {series: 'replicad_scrub_interval_seconds{job="replicad",instance="a"}', values: 86400x240}
      - {series: 'replicad_scrub_interval_seconds{job="replicad",instance="b"}', values: 86400x240}
      - {series: 'replicad_last_scrub_timestamp_seconds{job="replicad",instance="a"}', values: _x240 864000}
      - {series: 'replicad_last_scrub_timestamp_seconds{job="replicad",instance="b"}', values: _x24 86400x215 864000}
    promql_expr_test:
      - {eval_time: 8d, expr: ALERTS}
      - {eval_time: 9d, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadScrubOverdue",instance="a"}', value: 1}]}
      - eval_time: 9d2h
        expr: *firing
        exp_samples:
          - {labels: '{alertname="ReplicadScrubOverdue",instance="a"}', value: 1}
          - {labels: '{alertname="ReplicadScrubOverdue",instance="b"}', value: 1}
      - {eval_time: 10d, expr: ALERTS}

  - name: a consumer with a limit of three hours stops for five hours
    interval: 1h
    input_series:
      - {series: 'replicad_consumer_lag_seconds{job="replicad",instance="a",consumer="archive"}', values: 0+3600x5 0x2}
      - {series: 'replicad_consumer_warn_after_seconds{job="replicad",instance="a",consumer="archive"}', values: 10800x8}
    promql_expr_test:
      - {eval_time: 3h, expr: ALERTS}
      - {eval_time: 5h, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadConsumerLate"}', value: 1}]}
      - {eval_time: 7h, expr: ALERTS}

  - name: the archive has a break for three hours
    interval: 1h
    input_series:
      - {series: 'replicad_archive_broken{job="replicad",instance="a",consumer="archive"}', values: 0 1x2 0x2}
    promql_expr_test:
      - {eval_time: 3h, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadArchiveBroken"}', value: 1}]}
      - {eval_time: 5h, expr: ALERTS}

  - name: the search index is behind for two hours
    interval: 1h
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="index_behind"}', values: 0 1x2 0x2}
    promql_expr_test:
      - {eval_time: 3h, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadIndexBehind",instance="a"}', value: 1}]}
      - {eval_time: 5h, expr: ALERTS}

  - name: retention is blocked for three hours, and most free space is inside the database file
    interval: 1h
    input_series:
      - {series: 'replicad_overdue_records{job="replicad",instance="a"}', values: 0 5x2 0x2}
      - {series: 'replicad_disk_free_bytes{job="replicad",instance="a"}', values: 5x6}
      - {series: 'replicad_disk_reusable_bytes{job="replicad",instance="a"}', values: 50x6}
      - {series: 'replicad_disk_size_bytes{job="replicad",instance="a"}', values: 100x6}
    promql_expr_test:
      - {eval_time: 3h, expr: *firing, exp_samples: [{labels: '{alertname="ReplicadRetentionLate",instance="a"}', value: 1}]}
      - {eval_time: 5h, expr: ALERTS}
