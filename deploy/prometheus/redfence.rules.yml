# Alerts for programs that use redfence. docs/operations.md says for each what it means and what to do.
# Prefix each runbook_url with the address at which you host the manual.
#
# A counter appears with its first event, and `increase` does not see the step from nothing to 1. So the alerts on single events also look
# for series that were not there five minutes ago.
groups:
  - name: redfence
    rules:
      # The second line is for programs that run no health check.
      - alert: RedfenceNoQuorum
        expr: |
          redfence_locks_available == 0
            or (redfence_quorum_margin < 0 unless on (job, instance) redfence_locks_available)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No lock can be acquired from {{ $labels.instance }}
          description: The lock service is unavailable. Programs that need a lock wait or fail.
          runbook_url: docs/operations.md#redfencenoquorum

      - alert: RedfenceStoreUnavailable
        expr: redfence_store_available == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The store of {{ $labels.instance }} is unavailable
          description: Values, budgets and tasks cannot be written.
          runbook_url: docs/operations.md#redfencestoreunavailable

      # Only `serve` has this gauge. Other commands are expected to end.
      - alert: RedfenceServerDown
        expr: |
          up == 0
            and on (job, instance) last_over_time(http_server_buffered_bytes[1d])
            and on (job, instance) last_over_time(redfence_build_info[1d])
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The server {{ $labels.instance }} cannot be scraped
          description: Unless its clients reach another server, they lose their leases.
          runbook_url: docs/operations.md#redfenceserverdown

      # Service discovery removes the target of a deleted pod, so `up` does not show this.
      - alert: RedfenceNoServer
        expr: |
          group by (job, namespace) (
            last_over_time(http_server_buffered_bytes[1d]) and on (job, instance) last_over_time(redfence_build_info[1d])
          ) unless group by (job, namespace) (http_server_buffered_bytes and on (job, instance) redfence_build_info)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No server of the job {{ $labels.job }} is running
          description: HTTP clients lose their leases, and can acquire none.
          runbook_url: docs/operations.md#redfencenoserver

      - alert: RedfenceServerErrors
        expr: |
          sum by (job, instance, route) (rate(http_server_request_duration_seconds_count{route=~"/v1/.*", status=~"50[023]"}[2m]))
            / sum by (job, instance, route) (rate(http_server_request_duration_seconds_count[2m])) > 0.1
            and on (job, instance) redfence_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Requests to {{ $labels.instance }} are failing
          description: '{{ $value | humanizePercentage }} of the requests to {{ $labels.route }} fail.'
          runbook_url: docs/operations.md#redfenceservererrors

      - alert: RedfenceUnfinishedImport
        expr: redfence_unfinished_imports > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: An import into the store of {{ $labels.instance }} has not finished
          description: The store may hold only a part of a dump, and cannot be exported.
          runbook_url: docs/operations.md#redfenceunfinishedimport

      # A deployment with one node never had a spare one.
      - alert: RedfenceNoSpareNode
        expr: redfence_quorum_margin == 0 and on (job, instance) redfence_node_votes == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: One more node failure stops all locking on {{ $labels.instance }}
          description: The number of voting nodes equals the quorum.
          runbook_url: docs/operations.md#redfencenosparenode

      - alert: RedfenceNodeWithoutVote
        expr: redfence_node_votes == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} does not vote, as {{ $labels.instance }} sees it
          description: It is down, it refuses requests, or it may have lost data and must rejoin first.
          runbook_url: docs/operations.md#redfencenodewithoutvote

      - alert: RedfenceLockLost
        expr: |
          sum by (instance, backend, reason) (increase(redfence_locks_lost_total[5m])) > 0
            or sum by (instance, backend, reason) (redfence_locks_lost_total unless redfence_locks_lost_total offset 5m) > 0
        labels:
          severity: warning
        annotations:
          summary: A lock was lost while {{ $labels.instance }} held it
          description: 'Reason: {{ $labels.reason }}. Another holder may have worked at the same time.'
          runbook_url: docs/operations.md#redfencelocklost

      - alert: RedfenceFenceRejection
        expr: |
          sum by (instance, store) (increase(redfence_fence_rejections_total[5m])) > 0
            or sum by (instance, store) (redfence_fence_rejections_total unless redfence_fence_rejections_total offset 5m) > 0
            or sum by (instance) (increase(redfence_client_writes_total{outcome="lost"}[5m])) > 0
            or sum by (instance) (redfence_client_writes_total{outcome="lost"} unless redfence_client_writes_total offset 5m) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if $labels.store }}A store rejected a late write of {{ $labels.instance }}
            {{- else }}{{ $labels.instance }} rejected a late write of a client{{ end }}
          description: >-
            {{ if $labels.store }}Store: {{ $labels.store }}. The data is intact, but a holder kept working after its lock had passed to another.
            {{- else }}The data is intact, but a client kept working after its lease or claim had ended.{{ end }}
          runbook_url: docs/operations.md#redfencefencerejection

      - alert: RedfenceDeadlockSuspected
        expr: |
          sum by (instance, backend) (redfence_waiters{role!="candidate"}) > 0
            unless on (instance, backend)
              sum by (instance, backend) (increase(redfence_acquire_duration_seconds_count{outcome="acquired"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is waiting for locks and acquires none'
          description: '{{ $value }} callers are waiting, and no lock was acquired for at least five minutes.'
          runbook_url: docs/operations.md#redfencedeadlocksuspected

      - alert: RedfenceLongWaits
        expr: |
          histogram_quantile(0.99, sum by (instance, backend, le) (rate(redfence_acquire_duration_seconds_bucket{role!="candidate"}[5m]))) > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Lock acquisition is slow on {{ $labels.instance }}
          description: 'The p99 acquisition latency is {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations.md#redfencelongwaits

      - alert: RedfenceClockSkew
        expr: abs(redfence_clock_skew_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clocks of node {{ $labels.node }} and {{ $labels.instance }} differ
          description: 'The node is {{ $value | humanizeDuration }} off. If a clock is stepped while locks are held, their keys expire early or late.'
          runbook_url: docs/operations.md#redfenceclockskew
