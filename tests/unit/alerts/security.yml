# `promtool test rules` cases for the security alerts, with their real durations and one sample per minute.
rule_files:
  - ../../../packaging/monitoring/prometheus-rules.yml
  - ../../../packaging/monitoring/prometheus-security-rules.yml
evaluation_interval: 1m
tests:
  - name: silence is detected across a restart, until the token is revoked
    interval: 1m
    input_series:
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="a",principal="shop"}', values: 1x10 0x60 stale}
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="a",principal="unused"}', values: 0x80}
    promql_expr_test:
      - eval_time: 60m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadSenderSilent"}', value: 1}]
      - eval_time: 75m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a sender moves to a new master
    interval: 1m
    input_series:
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="a",principal="shop"}', values: 1x70}
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="b",principal="shop"}', values: 0+60x70}
    promql_expr_test:
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: auditing is disabled during a restart
    interval: 1m
    input_series:
      - {series: 'replicad_audit_enabled{job="replicad",instance="a",kind="reads"}', values: 1x2 stale 0x30}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadAuditSettingsChanged"}', value: 1}]
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: auditing is disabled during a long outage
    interval: 1m
    input_series:
      - {series: 'replicad_audit_enabled{job="replicad",instance="a",kind="reads"}', values: 1x2 stale _x30 0x30}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 36m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadAuditSettingsChanged"}', value: 1}]
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a gateway denies a log shipper
    interval: 1m
    input_series:
      - {series: 'replicad_gateway_refusals_total{job="replicad",source="batch",reason="role"}', values: 0x10 20x10}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadAccessDenied"}', value: 1}]

  - name: a count job is not a cluster, and fails only with its last gateway
    interval: 1m
    input_series:
      - {series: 'up{job="replicad-failures",instance="a",component="count"}', values: 0x20}
      - {series: 'up{job="replicad-failures",instance="b",component="count"}', values: 1x10 0x10}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 18m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadCountScrapeFailing"}', value: 1}]

  - name: an incomplete count is critical, and names the author if it can
    interval: 1m
    input_series:
      - {series: 'replicad_count_incomplete{job="named"}', values: 0x4 1 0x10}
      - {series: 'replicad_count_skipped_author{job="named",author="web-1"}', values: _x5 1 stale}
      - {series: 'replicad_count_incomplete{job="unnamed"}', values: 0x4 1 0x10}
    promql_expr_test:
      - eval_time: 4m
        expr: ALERTS
        exp_samples: []
      - eval_time: 8m
        expr: count by (job, author) (ALERTS{alertname="ReplicadCountIncomplete",alertstate="firing",severity="critical"})
        exp_samples: [{labels: '{job="named",author="web-1"}', value: 1}, {labels: '{job="unnamed"}', value: 1}]
      - eval_time: 12m
        expr: ALERTS
        exp_samples: []

  - name: a wrong clock on a former master does not hide silence
    interval: 1m
    input_series:
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="a",principal="shop"}', values: 999999x70}
      - {series: 'replicad_last_post_timestamp_seconds{job="replicad",instance="b",principal="shop"}', values: 1x70}
    promql_expr_test:
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadSenderSilent"}', value: 1}]
