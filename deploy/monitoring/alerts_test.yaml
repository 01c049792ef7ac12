# Run with: promtool test rules alerts_test.yaml. Each test has a series that fires and one that just does not.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'cairn_pool_size_bytes{pool="n1/data"}', values: 100x20}
      - {series: 'cairn_pool_free_bytes{pool="n1/data"}', values: 15x20}
      - {series: 'cairn_pool_size_bytes{pool="n2/data"}', values: 100x20}
      - {series: 'cairn_pool_free_bytes{pool="n2/data"}', values: 21x20}
    alert_rule_test:
      - {alertname: CairnPoolFillsUp, eval_time: 4m, exp_alerts: []}
      - alertname: CairnPoolFillsUp
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, pool: n1/data}
            exp_annotations:
              summary: Pool n1/data is 85% full.
              description: "Find the largest shares: cairn share list --usage --project '*'. Then extend the pool, delete snapshots, or move shares: cairn rebalance."
  - interval: 1m
    input_series:
      - {series: 'cairn_pool_size_bytes{pool="n1/data"}', values: 100x20}
      - {series: 'cairn_pool_free_bytes{pool="n1/data"}', values: 4x20}
      - {series: 'cairn_pool_size_bytes{pool="n2/data"}', values: 100x20}
      - {series: 'cairn_pool_free_bytes{pool="n2/data"}', values: 6x20}
    alert_rule_test:
      - alertname: CairnPoolFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, pool: n1/data}
            exp_annotations:
              summary: Pool n1/data is 96% full. Writes will fail soon.
              description: "Free space now: delete snapshots (cairn snapshot list -o wide), or extend the pool."
  - interval: 1m
    input_series:
      - {series: 'cairn_pool_size_bytes{pool="n1/data"}', values: 1000000x480}
      - {series: 'cairn_pool_free_bytes{pool="n1/data"}', values: 600000-400x480}
      - {series: 'cairn_pool_size_bytes{pool="n2/data"}', values: 1000000x480}
      - {series: 'cairn_pool_free_bytes{pool="n2/data"}', values: 450000-40x480}
    alert_rule_test:
      - alertname: CairnPoolFullTomorrow
        eval_time: 8h
        exp_alerts:
          - exp_labels: {severity: warning, pool: n1/data}
            exp_annotations:
              summary: Pool n1/data will be full within a day at the current rate.
              description: "Find the growing shares: cairn share list --usage --project '*'."
  - interval: 1m
    input_series:
      - {series: 'cairn_pool_healthy{pool="n1/data"}', values: 0x20}
      - {series: 'cairn_pool_healthy{pool="n2/data"}', values: 1x20}
    alert_rule_test:
      - alertname: CairnPoolFault
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, pool: n1/data}
            exp_annotations:
              summary: Pool n1/data has a fault, such as a missing disk.
              description: "See what is wrong: cairn pool show n1/data."
  - interval: 1m
    input_series:
      - {series: 'cairn_share_size_bytes{project="a", resource="share/docs"}', values: 100x20}
      - {series: 'cairn_share_used_bytes{project="a", resource="share/docs"}', values: 95x20}
      - {series: 'cairn_share_size_bytes{project="a", resource="volume/db"}', values: 100x20}
      - {series: 'cairn_share_used_bytes{project="a", resource="volume/db"}', values: 89x20}
      - {series: 'cairn_share_size_bytes{project="a", resource="share/unknown"}', values: 100x20}
    alert_rule_test:
      - alertname: CairnShareFillsUp
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, project: a, resource: share/docs}
            exp_annotations:
              summary: share/docs of project a is 95% full.
              description: "Extend it: cairn share extend, or cairn volume extend."
  - interval: 1m
    input_series:
      - {series: 'cairn_share_fault{project="a", resource="share/docs", code="pool"}', values: 1x20}
      - {series: 'cairn_share_fault{project="a", resource="share/short", code="timeout"}', values: 1x3}
    alert_rule_test:
      - alertname: CairnShareFault
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, project: a, resource: share/docs, code: pool}
            exp_annotations:
              summary: "share/docs of project a has a fault: pool."
              description: "See why: cairn why share/docs --project a."
  - interval: 1m
    input_series:
      - {series: 'cairn_health_condition{project="a", resource="share-server/files", reason="share_server_fault", health="degraded"}', values: 1x20}
      - {series: 'cairn_health_condition{project="a", resource="share/docs", reason="share_server_fault", health="degraded"}', values: 1x20}
    alert_rule_test:
      - alertname: CairnShareServerFault
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, project: a, resource: share-server/files, reason: share_server_fault, health: degraded}
            exp_annotations:
              summary: share-server/files of project a has a fault, so its clients may be unable to connect or log in.
              description: "See why: cairn why share-server/files."
  - interval: 1m
    input_series:
      - {series: 'cairn_share_transition_seconds{project="a", resource="share/docs", status="deleting"}', values: 7200x5}
      - {series: 'cairn_share_transition_seconds{project="a", resource="volume/db", status="creating"}', values: 600x5}
    alert_rule_test:
      - alertname: CairnShareStuck
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, project: a, resource: share/docs, status: deleting}
            exp_annotations:
              summary: share/docs of project a has been deleting for 2h 0m 0s.
              description: "See why: cairn why share/docs --project a."
  - interval: 1m
    input_series:
      - {series: 'cairn_replica_lag_seconds{project="a", resource="share/docs", pool="n2/data"}', values: 7200x20}
      - {series: 'cairn_replica_lag_seconds{project="a", resource="share/docs", pool="n3/data"}', values: 60x20}
    alert_rule_test:
      - alertname: CairnReplicaLags
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, project: a, resource: share/docs, pool: n2/data}
            exp_annotations:
              summary: The replica of share/docs in pool n2/data is 2h 0m 0s behind. A failover would lose the writes of that period.
              description: "See why: cairn why share/docs --project a."
  - interval: 1m
    input_series:
      - {series: 'cairn_failovers_total{instance="n1"}', values: 0x5 3x20}
      - {series: 'cairn_failovers_total{instance="n2"}', values: 7x30}
    alert_rule_test:
      - {alertname: CairnFailover, eval_time: 4m, exp_alerts: []}
      - alertname: CairnFailover
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: Shares or volumes have failed over to other nodes.
              description: "See the affected shares and the cause: cairn events."
  - interval: 1m
    input_series:
      - {series: 'up{job="cairn", instance="n1"}', values: 0x5}
      - {series: 'up{job="cairn", instance="n2"}', values: 1x5}
      - {series: 'up{job="other", instance="n1"}', values: 0x5}
    alert_rule_test:
      - alertname: CairnNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: cairn, instance: n1}
            exp_annotations:
              summary: Node n1 does not respond.
              description: "Check the node's state: cairn node list."
  - interval: 1m
    input_series:
      - {series: 'cairn_raft_leader{instance="n1"}', values: 1x3 0x5}
      - {series: 'cairn_raft_leader{instance="n2"}', values: 0x10}
    alert_rule_test:
      - {alertname: CairnNoLeader, eval_time: 3m, exp_alerts: []}
      - alertname: CairnNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no leader. Nothing can be changed and nothing fails over.
              description: "Start the nodes that are down: cairn cluster status."
  - interval: 1m
    input_series:
      - {series: 'cairn_lease_margin_seconds{instance="n1"}', values: 0.2x10}
      - {series: 'cairn_lease_margin_seconds{instance="n2"}', values: 1.7x10}
    alert_rule_test:
      - alertname: CairnLeaseTight
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: Node n1 is close to losing its lease, which would stop it from serving.
              description: The node's disk, CPUs or network are overloaded. On slow machines, create clusters with a higher --patience.
  - interval: 1m
    input_series:
      - {series: 'cairn_state_diverged{instance="n1"}', values: 1x5}
      - {series: 'cairn_state_diverged{instance="n2"}', values: 0x5}
    alert_rule_test:
      - alertname: CairnStateDiverged
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1}
            exp_annotations:
              summary: The state of node n1 differs from the leader's.
              description: "Check its memory. Then empty and remove the node, and let it join again: docs/operations/nodes.md."
  - interval: 1m
    input_series:
      - {series: 'cairn_driver_call_duration_seconds_count{pool="n1/data", verb="stat", outcome="timed_out"}', values: 1x3 4x10}
      - {series: 'cairn_driver_call_duration_seconds_count{pool="n2/data", verb="stat", outcome="ok"}', values: 1+5x10}
    alert_rule_test:
      - alertname: CairnStorageHangs
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, pool: n1/data}
            exp_annotations:
              summary: Calls to pool n1/data have timed out.
              description: "Check the pool's disks and the node's log."
  - interval: 1m
    input_series:
      - {series: 'cairn_volume_scrub_repaired_bytes{project="web", resource="volume/db"}', values: 4096x1500}
      - {series: 'cairn_volume_scrub_repaired_bytes{project="web", resource="volume/log"}', values: 0x1500}
      - {series: 'cairn_volume_scrub_timestamp_seconds{project="web", resource="volume/db"}', values: 0x1500}
      - {series: 'cairn_volume_scrub_timestamp_seconds{project="web", resource="volume/log"}', values: 0x1500}
    alert_rule_test:
      - alertname: CairnScrubRepaired
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, project: web, resource: volume/db}
            exp_annotations:
              summary: "A scrub has repaired damaged data of volume/db of project web, so a disk may be failing."
              description: "See which pool: cairn events volume/db --project web."
      - {alertname: CairnScrubRepaired, eval_time: 1450m, exp_alerts: []}
  - interval: 1m
    input_series:
      - {series: 'cairn_pool_repaired_bytes_total{pool="n1/data"}', values: 0 4096x10}
      - {series: 'cairn_pool_repaired_bytes_total{pool="n2/data"}', values: 4096x11}
    alert_rule_test:
      - alertname: CairnPoolRepaired
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, pool: n1/data}
            exp_annotations:
              summary: "Damaged data was repaired in pool n1/data, so a disk may be failing."
              description: "Check the pool's disks and the node's log."
  - interval: 1m
    input_series:
      - {series: 'cairn_health_condition{project="web", resource="share/docs", reason="backup_failing", health="at_risk"}', values: 1x40}
      - {series: 'cairn_health_condition{project="web", resource="volume/db", reason="standby_out_of_sync", health="degraded"}', values: 1x40}
      - {series: 'cairn_health_condition{project="web", resource="volume/log", reason="too_few_copies", health="unavailable"}', values: 1x40}
      - {series: 'cairn_health_condition{resource="pool/n1/data", reason="pool_full", health="at_risk"}', values: 1x40}
      - {series: 'cairn_loop_failing{instance="n1", loop="webhook"}', values: 1x40}
      - {series: 'cairn_loop_failing{instance="n1", loop="audit"}', values: 0x40}
    alert_rule_test:
      - alertname: CairnHostsWait
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, project: web, resource: volume/log, reason: too_few_copies, health: unavailable}
            exp_annotations:
              summary: "volume/log of project web has too few replicas in sync, so its hosts wait."
              description: "See why: cairn why volume/log --project web."
      - alertname: CairnAtRisk
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, project: web, resource: share/docs, reason: backup_failing, health: at_risk}
            exp_annotations:
              summary: "share/docs is at risk: backup_failing."
              description: "See the cause and the next step: cairn status."
      - {alertname: CairnDegraded, eval_time: 29m, exp_alerts: []}
      - alertname: CairnDegraded
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, project: web, resource: volume/db, reason: standby_out_of_sync, health: degraded}
            exp_annotations:
              summary: "volume/db is degraded: standby_out_of_sync."
              description: "See the cause and the next step: cairn status."
      - alertname: CairnLoopFails
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1, loop: webhook}
            exp_annotations:
              summary: The background loop webhook fails on node n1.
              description: "See the error: cairn status, or the node's log."
