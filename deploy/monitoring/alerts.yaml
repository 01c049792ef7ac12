# Alert rules for Prometheus. Each has a unit test in alerts_test.yaml, and a description with the remedy.
groups:
  - name: cairn
    rules:
      - alert: CairnPoolFillsUp
        expr: 1 - cairn_pool_free_bytes / cairn_pool_size_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Pool {{ $labels.pool }} is {{ $value | humanizePercentage }} full.
          description: "Find the largest shares: cairn share list --usage --project '*'. Then extend the pool, delete snapshots, or move shares: cairn rebalance."
      - alert: CairnPoolFull
        expr: 1 - cairn_pool_free_bytes / cairn_pool_size_bytes > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Pool {{ $labels.pool }} is {{ $value | humanizePercentage }} full. Writes will fail soon.
          description: "Free space now: delete snapshots (cairn snapshot list -o wide), or extend the pool."
      - alert: CairnPoolFullTomorrow
        expr: predict_linear(cairn_pool_free_bytes[6h], 86400) < 0 and 1 - cairn_pool_free_bytes / cairn_pool_size_bytes > 0.5
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Pool {{ $labels.pool }} will be full within a day at the current rate.
          description: "Find the growing shares: cairn share list --usage --project '*'."
      - alert: CairnPoolFault
        expr: cairn_pool_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Pool {{ $labels.pool }} has a fault, such as a missing disk.
          description: "See what is wrong: cairn pool show {{ $labels.pool }}."
      - alert: CairnShareFillsUp
        expr: cairn_share_used_bytes / cairn_share_size_bytes > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} of project {{ $labels.project }} is {{ $value | humanizePercentage }} full."
          description: "Extend it: cairn share extend, or cairn volume extend."
      - alert: CairnShareFault
        expr: cairn_share_fault == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }} of project {{ $labels.project }} has a fault: {{ $labels.code }}."
          description: "See why: cairn why {{ $labels.resource }} --project {{ $labels.project }}."
      - alert: CairnShareServerFault
        expr: cairn_health_condition{reason="share_server_fault", resource=~"share-server/.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} of project {{ $labels.project }} has a fault, so its clients may be unable to connect or log in."
          description: "See why: cairn why {{ $labels.resource }}."
      - alert: CairnHostsWait
        expr: cairn_health_condition{reason="too_few_copies"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }} of project {{ $labels.project }} has too few replicas in sync, so its hosts wait."
          description: "See why: cairn why {{ $labels.resource }} --project {{ $labels.project }}."
      - alert: CairnScrubRepaired
        expr: cairn_volume_scrub_repaired_bytes > 0 and time() - cairn_volume_scrub_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "A scrub has repaired damaged data of {{ $labels.resource }} of project {{ $labels.project }}, so a disk may be failing."
          description: "See which pool: cairn events {{ $labels.resource }} --project {{ $labels.project }}."
      - alert: CairnPoolRepaired
        expr: increase(cairn_pool_repaired_bytes_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Damaged data was repaired in pool {{ $labels.pool }}, so a disk may be failing."
          description: "Check the pool's disks and the node's log."
      - alert: CairnAtRisk
        expr: cairn_health_condition{health="at_risk", reason!="pool_full"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.resource }} is at risk: {{ $labels.reason }}."
          description: "See the cause and the next step: cairn status."
      - alert: CairnDegraded
        expr: cairn_health_condition{health="degraded", reason!="pool_full"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} is degraded: {{ $labels.reason }}."
          description: "See the cause and the next step: cairn status."
      - alert: CairnLoopFails
        expr: cairn_loop_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The background loop {{ $labels.loop }} fails on node {{ $labels.instance }}.
          description: "See the error: cairn status, or the node's log."
      - alert: CairnShareStuck
        expr: cairn_share_transition_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} of project {{ $labels.project }} has been {{ $labels.status }} for {{ $value | humanizeDuration }}."
          description: "See why: cairn why {{ $labels.resource }} --project {{ $labels.project }}."
      - alert: CairnReplicaLags
        expr: cairn_replica_lag_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.resource }} in pool {{ $labels.pool }} is {{ $value | humanizeDuration }} behind. A failover would lose the writes of that period."
          description: "See why: cairn why {{ $labels.resource }} --project {{ $labels.project }}."
      - alert: CairnFailover
        expr: increase(cairn_failovers_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Shares or volumes have failed over to other nodes.
          description: "See the affected shares and the cause: cairn events."
      - alert: CairnNodeDown
        expr: up{job="cairn"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} does not respond.
          description: "Check the node's state: cairn node list."
      - alert: CairnNoLeader
        expr: sum(cairn_raft_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader. Nothing can be changed and nothing fails over.
          description: "Start the nodes that are down: cairn cluster status."
      - alert: CairnLeaseTight
        expr: cairn_lease_margin_seconds < 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is close to losing its lease, which would stop it from serving.
          description: The node's disk, CPUs or network are overloaded. On slow machines, create clusters with a higher --patience.
      - alert: CairnStateDiverged
        expr: cairn_state_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: The state of node {{ $labels.instance }} differs from the leader's.
          description: "Check its memory. Then empty and remove the node, and let it join again: docs/operations/nodes.md."
      - alert: CairnStorageHangs
        expr: sum by (pool) (increase(cairn_driver_call_duration_seconds_count{outcome="timed_out"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Calls to pool {{ $labels.pool }} have timed out.
          description: "Check the pool's disks and the node's log."
