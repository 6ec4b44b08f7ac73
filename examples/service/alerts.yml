# Alerting rules for Prometheus. Add this file to `rule_files`, and adapt the values that the comments name.
# src/reference/alerts.md explains each alert. An alert for a part that you do not use stays quiet.
# The rules keep installations apart by the label `namespace`, if your scrape configuration adds one.
# If it also adds a label `service`, replace that name below with `exported_service`.
groups:
  - name: streamraft
    rules:
      # Replace `orders` with the name of your service and `production` with its namespace, and repeat the last line for each
      # further namespace. That line has no effect if your metrics have no namespace.
      # The gauge is 1 only while a node holds the lease, so this alert also fires if the nodes name a leader that has no lease.
      - alert: StreamraftNoLeader
        expr: |
          sum by (namespace, service) (streamraft_is_leader) == 0
          or absent(streamraft_is_leader{service="orders"})
          or absent(streamraft_is_leader{service="orders", namespace="production"}) and on (service) streamraft_is_leader{namespace!=""}
        for: 1m
        annotations:
          summary: No node of {{ $labels.service }} holds the lease, or none reports metrics.

      - alert: StreamraftSeveralLeaders
        expr: sum by (namespace, service) (streamraft_is_leader) > 1
        for: 1m
        annotations:
          summary: More than one node of {{ $labels.service }} reports a lease.

      - alert: StreamraftJobFailing
        expr: sum by (namespace, service) (increase(streamraft_job_failures_total[10m])) > 3 or streamraft_jobs_returned > 0
        for: 1m
        annotations:
          summary: A job of {{ $labels.service }} keeps failing, or has exited on the leader.

      - alert: StreamraftJobTimedOut
        expr: increase(streamraft_job_failures_total{reason="timeout"}[10m]) > 0
        for: 1m
        annotations:
          summary: A job of {{ $labels.service }} has timed out on {{ $labels.instance }}.

      # The term is the fencing token. A rollout can change it once per node, so raise the threshold if you have more than three nodes.
      - alert: StreamraftJobRestarting
        expr: changes(max by (namespace, service) (streamraft_term)[10m:15s]) > 7
        for: 1m
        annotations:
          summary: The job of {{ $labels.service }} keeps restarting.

      # Fires if the promise was high for more than 150 s of the last 10 minutes, which a single stall does not cause.
      # Raise the 2 if `ORDERS_PROMISE` or `Config::lease_duration` is 2 s or more.
      - alert: StreamraftSlowFailover
        expr: count_over_time((streamraft_promise_seconds > 2)[10m:15s]) > 10
        annotations:
          summary: Stalls or a very slow network have increased the failover time of {{ $labels.service }}.

      - alert: StreamraftIsolated
        expr: streamraft_connected_peers == 0 and on (namespace, service) count by (namespace, service) (streamraft_term) > 1
        for: 1m
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.service }} cannot reach any of its peers.

      # With a witness, subtract 2 instead of 1, because a witness votes but has no connection.
      # Fires if a peer was missing for more than 5 of the last 10 minutes, as in a crash loop, but not in two rollouts.
      - alert: StreamraftPeerUnreachable
        expr: count_over_time((streamraft_connected_peers < streamraft_voters - 1)[10m:15s]) > 20
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.service }} cannot reach one of its peers.

      # Lower the threshold if you renew certificates less than 14 days before they expire.
      - alert: StreamraftCertificateExpiring
        expr: streamraft_certificate_expiry_seconds < 14 * 24 * 3600
        for: 1m
        annotations:
          summary: The certificate of node {{ $labels.instance }} of {{ $labels.service }}, or its intermediate CA, expires soon.

      # This alert has no `for`, because the job may stop within seconds.
      - alert: StreamraftRegisterUnreachable
        expr: max_over_time(streamraft_outage_remaining_seconds[5m]) > 0
        annotations:
          summary: The leader of {{ $labels.service }} cannot reach the register.

      # Raise the threshold if a run can take longer than 900 s.
      - alert: StreamraftScheduleOverdue
        expr: time() - max by (namespace, service, name) (streamraft_schedule_next_run_timestamp_seconds) > 900
        for: 1m
        annotations:
          summary: The schedule {{ $labels.name }} of {{ $labels.service }} is overdue.

      # Replace 20 with your number of shares. Fires if a share was missing for more than 7 of the last 10 minutes, because
      # in a rollout, new replicas own shares before they are scraped.
      - alert: StreamraftShareUnowned
        expr: count_over_time((sum by (namespace, service) (streamraft_shares_owned) < 20)[10m:15s]) > 28
        annotations:
          summary: A share of {{ $labels.service }} has no owner.

      - alert: StreamraftStateOutOfSync
        expr: min_over_time(streamraft_log_lag_entries[5m]) > 1000 or streamraft_log_differing_replicas > 0
        for: 1m
        annotations:
          summary: A node of {{ $labels.service }} lags, or its replicated state differs.

      - alert: StreamraftFollowerStuck
        expr: streamraft_log_stuck_followers > 0
        for: 1m
        annotations:
          summary: A follower of {{ $labels.service }} stores no new entries. The log of the leader {{ $labels.instance }} names it.

      - alert: StreamraftSnapshotFailing
        expr: streamraft_log_snapshot_failures > 0
        for: 1m
        annotations:
          summary: Node {{ $labels.instance }} of {{ $labels.service }} cannot store its replicated state.
