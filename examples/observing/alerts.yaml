# What to alert on, for Prometheus: rule_files: [alerts.yaml]. The series come from holdfast's hooks.prometheus().
groups:
  - name: holdfast
    rules:
      - alert: EngineUnavailable
        expr: sum by (engine) (increase(holdfast_unavailable_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Calls to {{ $labels.engine }} fail: it is down, full or out of reach. See holdfast doctor."
      # The series of a killed process vanish, so the past hour shows which elections there are.
      - alert: NoLeader
        expr: >-
          sum by (job, name) (max_over_time(holdfast_leases_held{kind="election"}[1h]))
          unless sum by (job, name) (holdfast_leases_held{kind="election"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "An election of {{ $labels.job }} has no leader: see holdfast status."
      - alert: LeaseLost
        expr: sum by (kind) (increase(holdfast_lease_events_total{event="lost"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A {{ $labels.kind }} was lost: work may have run twice where nothing is fenced."
      - alert: LeaseUnsure
        expr: sum by (engine) (increase(holdfast_lease_events_total{event="unsure"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Renewals on {{ $labels.engine }} fail: the engine is in trouble, and leases will be lost next."
      - alert: LeaseHeldBack
        expr: max by (engine) (holdfast_held_back_until_timestamp_seconds) > time()
        labels: {severity: warning}
        annotations:
          summary: "Free locks on {{ $labels.engine }} are held back, since it may have lost data: see holdfast status."
      # Standbys wait for long, and give up at each deploy. The kind "once" has only outages.
      - alert: LeaseWaitsLong
        expr: >-
          histogram_quantile(0.99,
          sum by (le, kind) (rate(holdfast_lease_wait_seconds_bucket{kind!~"election|partition|once"}[5m]))) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred waits for a {{ $labels.kind }} for longer than 5 seconds."
      - alert: LeaseGivenUp
        expr: >-
          sum by (kind) (rate(holdfast_lease_events_total{event="gave_up",kind!~"election|partition|once"}[5m]))
          > 0.01 * sum by (kind) (rate(holdfast_lease_events_total{event=~"held|gave_up"}[5m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of those who ask for a {{ $labels.kind }} give up."
      - alert: LeaseHeldLong
        expr: time() - (holdfast_oldest_lease_timestamp_seconds{kind="lock"} > 0) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held a lock for more than five minutes, and may be stuck: see holdfast status."
