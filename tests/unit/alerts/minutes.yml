# `promtool test rules` cases for spurious and duplicate alerts, using the real durations and one sample per minute.
rule_files: [../../../packaging/monitoring/prometheus-rules.yml]
evaluation_interval: 1m
tests:
  - name: a rolling restart with three switchovers, during which posts are rejected
    interval: 1m
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 1x5 0x1 1x52}
      - {series: 'up{job="replicad",instance="b"}', values: 1x8 0x1 1x49}
      - {series: 'replicad_accepts_posts{job="replicad",instance="a"}', values: 1x3 0 stale _x2 1x1 0 1x49}
      - {series: 'replicad_accepts_posts{job="replicad",instance="b"}', values: _x5 1x2 stale}
      - {series: 'replicad_master_changes_total{job="replicad",instance="c"}', values: 0x4 1x2 2x2 3x49}
      - {series: 'replicad_posts_total{job="replicad",instance="a",code="201"}', values: 0+100x60}
      - {series: 'replicad_posts_total{job="replicad",instance="a",code="503"}', values: 0x3 50x5 100x50}
    promql_expr_test:
      - {eval_time: 1h, expr: &fired 'count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))'}

  - name: Prometheus cannot reach the master, but a worker can
    interval: 1m
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 0x10}
      - {series: 'up{job="replicad",instance="b"}', values: 1x10}
      - {series: 'replicad_has_master{job="replicad",instance="b"}', values: 1x10}
      - {series: 'replicad_is_master{job="replicad",instance="b"}', values: 0x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadNodeDown"}', value: 1}]}

  - name: a master rejects all posts
    interval: 1m
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 1x30}
      - {series: 'replicad_has_master{job="replicad",instance="a"}', values: 1x30}
      - {series: 'replicad_is_master{job="replicad",instance="a"}', values: 1x30}
      - {series: 'replicad_accepts_posts{job="replicad",instance="a"}', values: 0x30}
      - {series: 'replicad_voters{job="replicad",instance="a"}', values: 3x30}
      - {series: 'replicad_spare_voters{job="replicad",instance="a"}', values: -1x30}
      - {series: 'replicad_posts_total{job="replicad",instance="a",code="503"}', values: 0+100x30}
    promql_expr_test:
      - {eval_time: 30m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadAcceptsNoPosts"}', value: 1}]}

  - name: another program is down
    interval: 1m
    input_series:
      - {series: 'up{job="node",instance="a"}', values: 0x10}
      - {series: 'up{job="node",instance="b"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired}

  - name: the master is unreachable from the other nodes but does not step down
    interval: 1m
    input_series:
      - {series: 'up{job="replicad",instance="a"}', values: 1x10}
      - {series: 'replicad_is_master{job="replicad",instance="a"}', values: 1x10}
      - {series: 'replicad_accepts_posts{job="replicad",instance="a"}', values: 1x10}
      - {series: 'replicad_problem{job="replicad",instance="a",reason="not_callable"}', values: 1x10}
    promql_expr_test:
      - eval_time: 10m
        expr: *fired
        exp_samples:
          - {labels: '{alertname="ReplicadAcceptsNoPosts"}', value: 1}
          - {labels: '{alertname="ReplicadNodeProblem"}', value: 1}

  - name: search processes keep failing
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="search_failed"}', values: 1x3 stale}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadNodeProblem"}', value: 1}]}

  - name: a fork has its own alert
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="fork"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadLogForked"}', value: 1}]}

  - name: a node does not recover from a rollback
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="rolled_back"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadNodeProblem"}', value: 1}]}

  - name: problems with dedicated alerts are not reported twice
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="damaged"}', values: 1x10}
      - {series: 'replicad_problem{job="replicad",instance="a",reason="quarantined"}', values: 1x10}
      - {series: 'replicad_problem{job="replicad",instance="a",reason="certificate_expiry"}', values: 1x10}
      - {series: 'replicad_problem{job="replicad",instance="a",reason="retention_waits"}', values: 1x10}
      - {series: 'replicad_overdue_records{job="replicad",instance="a"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired}

  - name: two masters fire the alert, but an overlap of one scrape during a switchover does not
    interval: 1m
    input_series:
      - {series: 'replicad_is_master{job="replicad",instance="a"}', values: 1x10}
      - {series: 'replicad_is_master{job="replicad",instance="b"}', values: 0 1 0x3 1x4}
    promql_expr_test:
      - {eval_time: 5m, expr: *fired}
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadTwoMasters"}', value: 1}]}

  - name: each erasure fires once, even during a scrape outage, but rebuilding a node does not
    interval: 1m
    input_series:
      - {series: 'replicad_erasures{job="replicad",instance="a"}', values: 0x4 1x9 2x75 _x70 3x5}
      - {series: 'replicad_erasures{job="replicad",instance="b"}', values: 0x5 1x9 2x64 0x2 2x6}
    promql_expr_test:
      - {eval_time: 4m, expr: &erased 'count by (erasures) (ALERTS{alertname="ReplicadRecordsErased",alertstate="firing"})'}
      - {eval_time: 6m, expr: *erased, exp_samples: [{labels: '{erasures="1"}', value: 1}]}
      - {eval_time: 16m, expr: *erased, exp_samples: [{labels: '{erasures="2"}', value: 1}]}
      - {eval_time: 88m, expr: *erased}
      - {eval_time: 163m, expr: *erased, exp_samples: [{labels: '{erasures="3"}', value: 1}]}

  - name: a writer is restrained
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="writer_restrained"}', values: 1x10}
      - {series: 'replicad_principal_restrained{job="replicad",instance="a",principal="web-1"}', values: 1x10}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname, principal) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="ReplicadWriterRestrained",principal="web-1"}', value: 1}]

  - name: an erasure stays pending
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="erasure_pending"}', values: 1x70}
      - {series: 'replicad_problem{job="replicad",instance="b",reason="erasure_pending"}', values: 1x70}
    promql_expr_test:
      - {eval_time: 50m, expr: *fired}
      - {eval_time: 65m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadErasurePending"}', value: 1}]}

  - name: a node does not trust an erasure order
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="erasure_untrusted"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadNodeProblem"}', value: 1}]}

  - name: outside timestamps continue after a failover
    interval: 1m
    input_series:
      - {series: 'replicad_is_master{job="replicad",instance="a"}', values: 1x6 0x13}
      - {series: 'replicad_is_master{job="replicad",instance="b"}', values: 0x6 1x13}
      - {series: 'replicad_outside_timestamp_seconds{job="replicad",instance="a"}', values: 0x4 300x1 stale}
      - {series: 'replicad_outside_timestamp_seconds{job="replicad",instance="b"}', values: _x7 420x4 720x4 1020x3}
    promql_expr_test:
      - {eval_time: 20m, expr: *fired}

  - name: the timestamp authority has never responded
    interval: 1m
    input_series:
      - {series: 'replicad_problem{job="replicad",instance="a",reason="timestamp_overdue"}', values: 0x9 1x10}
    promql_expr_test:
      - {eval_time: 11m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadTimestampOverdue"}', value: 1}]}
      - {eval_time: 20m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadTimestampOverdue"}', value: 1}]}

  - name: the timestamps setting is removed
    interval: 1m
    input_series:
      - {series: 'replicad_is_master{job="replicad",instance="a"}', values: 1x20}
      - {series: 'replicad_outside_timestamp_seconds{job="replicad",instance="a"}', values: 0x2 stale}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired}
      - {eval_time: 12m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadTimestampOverdue"}', value: 1}]}

  - name: one auditor check fails during a key rotation
    interval: 1m
    input_series:
      - {series: 'up{job="replicad-auditors",instance="x",component="auditor"}', values: 1x30}
      - series: 'node_systemd_timer_last_trigger_seconds{job="replicad-auditors",instance="x",component="auditor",name="replicad-checkpoint.timer"}'
        values: 0+60x30
      - series: 'node_systemd_unit_state{job="replicad-auditors",instance="x",component="auditor",name="replicad-checkpoint.service",state="failed"}'
        values: 0x4 1x5 0x19
    promql_expr_test:
      - {eval_time: 30m, expr: *fired}

  - name: every auditor check fails after running for two minutes
    interval: 1m
    input_series:
      - {series: 'up{job="replicad-auditors",instance="x",component="auditor"}', values: 1x14}
      - series: 'node_systemd_timer_last_trigger_seconds{job="replicad-auditors",instance="x",component="auditor",name="replicad-checkpoint.timer"}'
        values: 0x4 300x4 600x4
      - series: 'node_systemd_unit_state{job="replicad-auditors",instance="x",component="auditor",name="replicad-checkpoint.service",state="failed"}'
        values: 1x2 0x1 1x2 0x1 1x2 0x1
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadAuditorCheckFailed"}', value: 1}]}

  - name: the auditor's timer stops
    interval: 1m
    input_series:
      - {series: 'up{job="replicad-auditors",instance="x",component="auditor"}', values: 1x20}
      - series: 'node_systemd_timer_last_trigger_seconds{job="replicad-auditors",instance="x",component="auditor",name="replicad-checkpoint.timer"}'
        values: 0x20
    promql_expr_test:
      - {eval_time: 14m, expr: *fired}
      - {eval_time: 15m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadAuditorSilent"}', value: 1}]}

  - name: the auditor host is down
    interval: 1m
    input_series:
      - {series: 'up{job="replicad-auditors",instance="x",component="auditor"}', values: 0x10}
    promql_expr_test:
      - {eval_time: 10m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadAuditorSilent"}', value: 1}]}

  - name: the archive check fails
    interval: 1m
    input_series:
      - series: 'up{job="replicad-auditors",instance="x",component="archiver"}'
        values: 1x30
      - series: 'node_systemd_unit_state{job="replicad-auditors",instance="x",component="archiver",name="replicad-archive-verify.timer",state="active"}'
        values: 1x30
      - series: 'node_systemd_unit_state{job="replicad-auditors",instance="x",component="archiver",name="replicad-archive-verify.service",state="failed"}'
        values: 0x20 1x9
    promql_expr_test:
      - {eval_time: 20m, expr: *fired}
      - {eval_time: 25m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadArchiveCheckFailed"}', value: 1}]}

  - name: the archive check's timer stops
    interval: 1m
    input_series:
      - series: 'up{job="replicad-auditors",instance="x",component="archiver"}'
        values: 1x30
      - series: 'node_systemd_unit_state{job="replicad-auditors",instance="x",component="archiver",name="replicad-archive-verify.timer",state="active"}'
        values: 0x30
    promql_expr_test:
      - {eval_time: 20m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadArchiveCheckSilent"}', value: 1}]}

  - name: the clock differs from the authority's
    interval: 1m
    input_series:
      - series: 'replicad_problem{job="replicad",instance="a",reason="timestamp_skew"}'
        values: 1x5
    promql_expr_test:
      - {eval_time: 3m, expr: *fired, exp_samples: [{labels: '{alertname="ReplicadNodeProblem"}', value: 1}]}
