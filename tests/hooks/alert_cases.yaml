# For `promtool test rules`. Each case lists all alerts that fire within its 20 minutes.
rule_files: [../../examples/observing/alerts.yaml]
evaluation_interval: 30s
tests:
  - name: a rolling deploy, with half a minute between two leaders
    interval: 30s
    input_series:
      - {series: 'holdfast_leases_held{job="web",kind="election",instance="a"}', values: '1+0x10 stale'}
      - {series: 'holdfast_leases_held{job="web",kind="election",instance="b"}', values: '_x12 1+0x28'}
      - {series: 'holdfast_unavailable_total{engine="redis"}', values: '0+0x40'}
      - {series: 'holdfast_lease_events_total{engine="redis",kind="election",event="gave_up"}', values: '0+1x40'}
      - {series: 'holdfast_lease_events_total{engine="redis",kind="election",event="held"}', values: '0+1x40'}
      - {series: 'holdfast_lease_wait_seconds_bucket{kind="election",le="10.0"}', values: '0+0x40'}
      - {series: 'holdfast_lease_wait_seconds_bucket{kind="election",le="+Inf"}', values: '0+2x40'}
    promql_expr_test:
      - expr: &fired max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples: []
  - name: an outage
    interval: 30s
    input_series:
      - {series: 'holdfast_unavailable_total{engine="redis"}', values: '0+0x10 1+0x30'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="EngineUnavailable"}', value: 1}
  - name: a busy lock
    interval: 30s
    input_series:
      - {series: 'holdfast_unavailable_total{engine="redis"}', values: '0+0x40'}
      - {series: 'holdfast_lease_events_total{engine="redis",kind="lock",event="gave_up"}', values: '0+1x40'}
      - {series: 'holdfast_lease_events_total{engine="redis",kind="lock",event="held"}', values: '0+1x40'}
      - {series: 'holdfast_lease_wait_seconds_bucket{kind="lock",le="10.0"}', values: '0+0x40'}
      - {series: 'holdfast_lease_wait_seconds_bucket{kind="lock",le="+Inf"}', values: '0+2x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LeaseGivenUp"}', value: 1}
          - {labels: '{alertname="LeaseWaitsLong"}', value: 1}
  - name: the only candidate is killed
    interval: 30s
    input_series:
      - {series: 'holdfast_leases_held{job="web",kind="election",instance="a"}', values: '1+0x10 stale'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="NoLeader"}', value: 1}
  - name: one of two elections has only a standby
    interval: 30s
    input_series:
      - {series: 'holdfast_leases_held{job="web",kind="election",name="mail"}', values: '1+0x40'}
      - {series: 'holdfast_leases_held{job="web",kind="election",name="bills"}', values: '0+0x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="NoLeader"}', value: 1}
  - name: a holder is cut off
    interval: 30s
    input_series:
      - {series: 'holdfast_lease_events_total{engine="redis",kind="lock",event="unsure"}', values: '0+0x10 3+0x30'}
      - {series: 'holdfast_lease_events_total{engine="redis",kind="lock",event="lost"}', values: '0+0x11 1+0x29'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LeaseLost"}', value: 1}
          - {labels: '{alertname="LeaseUnsure"}', value: 1}
  - name: a server has forgotten its holders
    interval: 30s
    input_series:
      - {series: 'holdfast_held_back_until_timestamp_seconds{engine="redis"}', values: '0+0x9 315+0x30'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LeaseHeldBack"}', value: 1}
  - name: a holder is stuck
    interval: 30s
    input_series:
      - {series: 'holdfast_oldest_lease_timestamp_seconds{kind="lock"}', values: '1+0x40'}
    promql_expr_test:
      - expr: *fired
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="LeaseHeldLong"}', value: 1}
