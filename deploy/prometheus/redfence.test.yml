# Unit tests of the alerts: promtool test rules redfence.test.yml
rule_files:
  - redfence.rules.yml

evaluation_interval: 30s

tests:
  - name: a node fails, and then one too many
    interval: 30s
    input_series:
      - series: redfence_quorum_margin{instance="a"}
        values: 1x3 0x9 -1x3
      - series: redfence_node_votes{instance="a", node="2"}
        values: 1x3 0x20
      - series: redfence_node_votes{instance="a", node="0"}
        values: 1x30
    alert_rule_test:
      - eval_time: 90s
        alertname: RedfenceNoSpareNode
        exp_alerts: []
      - eval_time: 5m
        alertname: RedfenceNoSpareNode
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: One more node failure stops all locking on a
              description: The number of voting nodes equals the quorum.
              runbook_url: docs/operations.md#redfencenosparenode
      - eval_time: 5m
        alertname: RedfenceNoQuorum
        exp_alerts: []
      - eval_time: 8m
        alertname: RedfenceNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: No lock can be acquired from a
              description: The lock service is unavailable. Programs that need a lock wait or fail.
              runbook_url: docs/operations.md#redfencenoquorum
      - eval_time: 8m
        alertname: RedfenceNodeWithoutVote
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, node: "2"}
            exp_annotations:
              summary: Node 2 does not vote, as a sees it
              description: It is down, it refuses requests, or it may have lost data and must rejoin first.
              runbook_url: docs/operations.md#redfencenodewithoutvote

  - name: the first loss counts, and one that is long ago does not
    interval: 30s
    input_series:
      - series: redfence_locks_lost_total{instance="a", backend="redlock", reason="expired"}
        values: _x9 1x60
      - series: redfence_fence_rejections_total{instance="a", store="redis"}
        values: 3x9 4x60
    alert_rule_test:
      - eval_time: 4m
        alertname: RedfenceLockLost
        exp_alerts: []
      - eval_time: 6m
        alertname: RedfenceLockLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, backend: redlock, reason: expired}
            exp_annotations:
              summary: A lock was lost while a held it
              description: 'Reason: expired. Another holder may have worked at the same time.'
              runbook_url: docs/operations.md#redfencelocklost
      - eval_time: 20m
        alertname: RedfenceLockLost
        exp_alerts: []
      - eval_time: 6m
        alertname: RedfenceFenceRejection
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, store: redis}
            exp_annotations:
              summary: A store rejected a late write of a
              description: 'Store: redis. The data is intact, but a holder kept working after its lock had passed to another.'
              runbook_url: docs/operations.md#redfencefencerejection
      - eval_time: 20m
        alertname: RedfenceFenceRejection
        exp_alerts: []

  - name: who waits in vain is not who waits for his turn
    interval: 30s
    input_series:
      - series: redfence_waiters{instance="stuck", backend="redlock"}
        values: 2x60
      - series: redfence_waiters{instance="busy", backend="redlock"}
        values: 5x60
      - series: redfence_acquire_duration_seconds_count{instance="stuck", backend="redlock", outcome="contended"}
        values: 0+1x60
      - series: redfence_acquire_duration_seconds_count{instance="busy", backend="redlock", outcome="acquired"}
        values: 0+1x60
    alert_rule_test:
      - eval_time: 15m
        alertname: RedfenceDeadlockSuspected
        exp_alerts:
          - exp_labels: {severity: warning, instance: stuck, backend: redlock}
            exp_annotations:
              summary: stuck is waiting for locks and acquires none
              description: 2 callers are waiting, and no lock was acquired for at least five minutes.
              runbook_url: docs/operations.md#redfencedeadlocksuspected

  - name: slow locks and wrong clocks
    interval: 30s
    input_series:
      - series: redfence_acquire_duration_seconds_bucket{instance="a", backend="redlock", outcome="acquired", le="10"}
        values: 0+1x60
      - series: redfence_acquire_duration_seconds_bucket{instance="a", backend="redlock", outcome="acquired", le="30"}
        values: 0+2x60
      - series: redfence_acquire_duration_seconds_bucket{instance="a", backend="redlock", outcome="acquired", le="+Inf"}
        values: 0+2x60
      - series: redfence_clock_skew_seconds{instance="a", node="0"}
        values: -5x60
      - series: redfence_clock_skew_seconds{instance="a", node="1"}
        values: 0.01x60
    alert_rule_test:
      - eval_time: 15m
        alertname: RedfenceLongWaits
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, backend: redlock}
            exp_annotations:
              summary: Lock acquisition is slow on a
              description: The p99 acquisition latency is 29.6s.
              runbook_url: docs/operations.md#redfencelongwaits
      - eval_time: 15m
        alertname: RedfenceClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, node: "0"}
            exp_annotations:
              summary: The clocks of node 0 and a differ
              description: 'The node is 5s off. If a clock is stepped while locks are held, their keys expire early or late.'
              runbook_url: docs/operations.md#redfenceclockskew

  - name: a server that stops is an outage, and a job that ends is not
    interval: 30s
    input_series:
      - {series: 'up{instance="server"}', values: 1x3 0x40}
      - {series: 'redfence_build_info{instance="server"}', values: 1x3 stale}
      - {series: 'http_server_buffered_bytes{instance="server"}', values: 0x3 stale}
      - {series: 'up{instance="job"}', values: 1x3 0x40}
      - {series: 'redfence_build_info{instance="job"}', values: 1x3 stale}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RedfenceServerDown", instance="server"}', value: 1}
          - {labels: '{alertname="RedfenceNoServer"}', value: 1}

  - name: failing writes count, but neither a busy lock nor a candidate's long polls
    interval: 30s
    input_series:
      - {series: 'redfence_build_info{instance="a"}', values: 1x40}
      - {series: 'http_server_request_duration_seconds_count{instance="a", route="/v1/memory/{key}", status="502"}', values: 0+1x40}
      - {series: 'http_server_request_duration_seconds_count{instance="a", route="/v1/leases", status="409"}', values: 0+99x40}
      - {series: 'redfence_acquire_duration_seconds_bucket{instance="a", role="candidate", le="30"}', values: 0x40}
      - {series: 'redfence_acquire_duration_seconds_bucket{instance="a", role="candidate", le="+Inf"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RedfenceServerErrors"}', value: 1}]
