# `promtool test rules` cases for the security alerts that span days, with one sample per hour.
rule_files:
  - ../../../packaging/monitoring/prometheus-security-rules.yml
evaluation_interval: 1h
tests:
  - name: after a restart and an outage, a sender stays silent until it posts
    interval: 1h
    input_series:
      - series: replicad_last_post_timestamp_seconds{job="replicad",instance="a",principal="shop"}
        values: 1 stale _x22 0x215 864000
    promql_expr_test:
      - eval_time: 9d
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadSenderSilent"}', value: 1}]
      - eval_time: 10d
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
