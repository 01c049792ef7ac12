package cairn

import "slices"

// Health is the verdict on a resource or on the cluster.
type Health string

// The verdicts, from best to worst.
const (
	HealthHealthy     Health = "healthy"
	HealthDegraded    Health = "degraded"    // serves clients and is protected, but needs attention
	HealthAtRisk      Health = "at_risk"     // serves clients; one more failure loses data or service
	HealthUnavailable Health = "unavailable" // does not serve clients
)

// Severity orders verdicts from 0 (healthy) to 3 (unavailable). An unknown verdict is -1.
func (h Health) Severity() int {
	return slices.Index([]Health{HealthHealthy, HealthDegraded, HealthAtRisk, HealthUnavailable}, h)
}

// Condition is one reason why a resource is not healthy. Conditions are derived from the
// replicated state and are never stored.
type Condition struct {
	Resource Ref
	Project  ProjectID // "" for pools, nodes and the cluster
	Health   Health
	Reason   Reason
	Message  string
	Since    int64 // Unix nanoseconds; 0 if the start is unknown
	// LastSuccess is when a failing loop last ran without an error; 0 if that is unknown.
	LastSuccess int64
}

// HealthOf returns the worst verdict of the conditions.
func HealthOf(conditions []Condition) Health {
	worst := HealthHealthy
	for _, c := range conditions {
		if c.Health.Severity() > worst.Severity() {
			worst = c.Health
		}
	}
	return worst
}

// Reason is the machine-readable cause of a condition. A failing loop has the reason that
// Loop.Reason returns.
type Reason string

// The reasons of conditions. Alert rules and scripts select by them, so they never change.
const (
	ReasonNoLeader         Reason = "no_leader"
	ReasonQuorumAtRisk     Reason = "quorum_at_risk"
	ReasonNodeDown         Reason = "node_down"
	ReasonPoolFault        Reason = "pool_fault"
	ReasonPoolFull         Reason = "pool_full"
	ReasonReplicaFault     Reason = "replica_fault"
	ReasonSnapshotFault    Reason = "snapshot_fault"
	ReasonStandbyDown      Reason = "standby_down"
	ReasonStandbyFault     Reason = "standby_fault"
	ReasonStandbyOutOfSync Reason = "standby_out_of_sync"
)

// Loop names a kind of work that a node does in the background.
type Loop string

// The background loops. Their names are stored in the log, so they never change.
const (
	LoopReconcile   Loop = "reconcile"   // a replica's actor
	LoopReplication Loop = "replication" // sync points and their transfer to standbys
	LoopSchedule    Loop = "schedule"    // scheduled snapshots and moves of a share or group
	LoopBackup      Loop = "backup"      // scheduled backups
	LoopSweep       Loop = "sweep"       // the search of a pool for orphans
	LoopCapacity    Loop = "capacity"    // the measurement of a pool's free space
	LoopPoolCheck   Loop = "check"       // the warnings of a pool's driver
	LoopUsage       Loop = "usage"       // the measurement of the data in shares
	LoopFailover    Loop = "failover"    // the leader's decisions about shares
	LoopFence       Loop = "fence"       // the packet filter fence of a protocol
	LoopCertificate Loop = "certificate" // the renewal of the node's certificate
	LoopState       Loop = "state"       // the check of the data directory and the state digest
	LoopAudit       Loop = "audit"       // the audit log
	LoopWebhook     Loop = "webhook"     // the delivery of events
	LoopHistory     Loop = "history"     // the figures of the last day
	LoopTraces      Loop = "traces"      // the export of traces
)

// Reason returns the reason of the condition that a failure of the loop causes.
func (l Loop) Reason() Reason { return Reason(l + "_failing") }

// Health returns the verdict that a failure of the loop causes.
func (l Loop) Health() Health {
	switch l {
	case LoopReplication, LoopBackup, LoopFailover, LoopFence, LoopCertificate, LoopState:
		return HealthAtRisk
	}
	return HealthDegraded
}

// LoopID identifies one running loop on a node.
type LoopID struct {
	Loop Loop
	// Instance is what the loop runs for, such as a replica's ID or a webhook's name. It is ""
	// for a loop that a node has only once.
	Instance string
}

// LoopFailure records that a background loop fails or has stopped making progress. The row exists
// until its node reports that the loop has recovered.
type LoopFailure struct {
	Node NodeID
	ID   LoopID
	// Owner is the ID of the share, group, pool or node whose health the failure affects.
	Owner       string
	Message     string // the last error
	Since       int64  // first failure, Unix nanoseconds
	LastSuccess int64  // 0 if the loop has not succeeded since its server started
}
