package cairn

import "slices"

// Health is the health level of a resource or of the cluster.
type Health string

// The health levels, from best to worst.
const (
	HealthHealthy     Health = "healthy"
	HealthDegraded    Health = "degraded"    // Serves clients and is protected, but needs attention.
	HealthAtRisk      Health = "at_risk"     // Serves clients, but one more failure loses data or service.
	HealthUnavailable Health = "unavailable" // Does not serve clients.
)

// Severity ranks health levels from 0 (healthy) to 3 (unavailable). It returns -1 for an unknown
// level.
func (h Health) Severity() int {
	return slices.Index([]Health{HealthHealthy, HealthDegraded, HealthAtRisk, HealthUnavailable}, h)
}

// Condition is one reason why a resource is not healthy. Conditions are derived from the
// replicated state and are never stored.
type Condition struct {
	Resource Ref
	Project  ProjectID // Project of the resource; empty for pools, nodes and the cluster.
	Health   Health
	Reason   Reason
	Message  string
	Since    int64 // Start of the condition in Unix nanoseconds, or 0 if unknown.
	// LastSuccess is when the failing background loop last ran without an error, or 0 if unknown.
	LastSuccess int64
	// IsStandbyIntact is true if the standby in question is in sync, and only its node cannot serve.
	IsStandbyIntact bool
	// IsWitness is true if the node that is down is the witness.
	IsWitness bool
	// Origin is the zero value unless the state of one node or pool causes the condition.
	Origin Origin
}

// Origin is the node or pool on which an operator has to act to end a condition.
type Origin struct {
	State OriginState
	Name  string // NODE, or NODE/POOL
}

// OriginState is the state of an Origin. The values are also the obstacles of CauseNoPoolFits.
type OriginState string

// The states of a node, and those of a pool.
const (
	OriginDown        OriginState = "down"
	OriginLost        OriginState = "lost"        // It is down, and must join again.
	OriginMaintenance OriginState = "maintenance" // It is down, and its replicas are not rebuilt.
	OriginDraining    OriginState = "draining"

	OriginFailed OriginState = "failed" // Its disk has failed, or is missing.
	OriginFrozen OriginState = "frozen"
)

// HealthOf returns the worst health level among the conditions.
func HealthOf(conditions []Condition) Health {
	worst := HealthHealthy
	for _, c := range conditions {
		if c.Health.Severity() > worst.Severity() {
			worst = c.Health
		}
	}
	return worst
}

// Reason is the machine-readable cause of a condition. Loop.Reason returns the reason for a failing
// background loop.
type Reason string

// The reasons of conditions. Alert rules and scripts match on these values, so they never change.
const (
	ReasonNoLeader         Reason = "no_leader"
	ReasonQuorumAtRisk     Reason = "quorum_at_risk"
	ReasonTooFewVoters     Reason = "too_few_voters"
	ReasonTwoVoters        Reason = "two_voters"
	ReasonNodeDown         Reason = "node_down"
	ReasonNodeUnreachable  Reason = "node_unreachable"
	ReasonLinkBroken       Reason = "link_broken"
	ReasonPoolFault        Reason = "pool_fault"
	ReasonPoolFull         Reason = "pool_full"
	ReasonPoolSlow         Reason = "pool_slow"
	ReasonReplicaFault     Reason = "replica_fault"
	ReasonReplicaMissing   Reason = "replica_missing"
	ReasonReplicasDiffer   Reason = "replicas_differ"
	ReasonServerFault      Reason = "share_server_fault"
	ReasonShareFull        Reason = "share_full"
	ReasonSnapshotFault    Reason = "snapshot_fault"
	ReasonStandbysApart    Reason = "standbys_apart"
	ReasonStandbyDown      Reason = "standby_down"
	ReasonStandbyFault     Reason = "standby_fault"
	ReasonStandbyOutOfSync Reason = "standby_out_of_sync"
	ReasonStandbyStale     Reason = "standby_stale"
	ReasonSingleCopy       Reason = "single_copy"
	ReasonTooFewCopies     Reason = "too_few_copies"
	ReasonIncomplete       Reason = "incomplete_data"
	ReasonKeyUnavailable   Reason = "key_unavailable"
	ReasonHostFenced       Reason = "host_fenced"
	ReasonEncrypting       Reason = "encrypting"
	ReasonConverting       Reason = "converting"
	ReasonResuming         Reason = "resuming"
	ReasonRestoring        Reason = "restoring"
	ReasonNotRestored      Reason = "not_restored"
	ReasonUnconfirmed      Reason = "restore_unconfirmed"
	ReasonNoAddress        Reason = "no_service_address"
	ReasonNoPath           Reason = "no_path"
	ReasonDataLost         Reason = "data_lost"
	ReasonSnapshotDamaged  Reason = "snapshot_damaged"
	ReasonOrphanedReplica  Reason = "orphaned_replica"
	ReasonZoneAtRisk       Reason = "zone_at_risk"
	ReasonNoSpareReplica   Reason = "no_spare_replica"
	ReasonScheduleMissed   Reason = "schedule_missed"

	ReasonRepositoryDamaged      Reason = "repository_damaged"
	ReasonRepositoryUnmaintained Reason = "repository_unmaintained"
	ReasonCertificateExpiring    Reason = "certificate_expiring"
	ReasonCertificateExpired     Reason = "certificate_expired"
)

// Loop names a kind of work that a node does in the background.
type Loop string

// The background loops. Their names are stored in the Raft log, so they never change.
const (
	LoopReconcile   Loop = "reconcile"   // Reconciles a replica.
	LoopReplication Loop = "replication" // Takes sync points and sends them to standbys.
	LoopSchedule    Loop = "schedule"    // Runs scheduled snapshots and moves of a share or group.
	LoopBackup      Loop = "backup"      // Runs scheduled backups.
	LoopScrub       Loop = "scrub"       // Scrubs a synchronous volume by the schedule.
	LoopFlush       Loop = "flush"       // Checks that a volume without mirrors accepts flushes.
	LoopSweep       Loop = "sweep"       // Scans a pool for orphaned objects.
	LoopCapacity    Loop = "capacity"    // Measures a pool's free space.
	LoopPoolCheck   Loop = "check"       // Collects warnings from a pool's driver.
	LoopUsage       Loop = "usage"       // Measures the space that shares use.
	LoopFailover    Loop = "failover"    // Makes the leader's decisions about shares, such as failovers.
	LoopFence       Loop = "fence"       // Maintains the packet filter that fences a protocol's server.
	LoopServe       Loop = "serve"       // Checks that a protocol's server could serve clients.
	LoopLink        Loop = "link"        // Checks the interface for service addresses or share servers.
	LoopPort        Loop = "port"        // Checks that other nodes still reach a protocol's port.
	LoopAddress     Loop = "address"     // Checks that a service address is unique and reachable.
	LoopObserve     Loop = "observe"     // Lists the links and sockets that the checks above need.
	LoopConnections Loop = "connections" // Tracks the connections of clients.
	LoopCertificate Loop = "certificate" // Renews the node's certificate.
	LoopClock       Loop = "clock"       // Records the leader's clock, and compares it with the others.
	LoopState       Loop = "state"       // Checks the data directory and the state digest.
	LoopAudit       Loop = "audit"       // Writes the audit log.
	LoopWebhook     Loop = "webhook"     // Delivers events to a webhook.
	LoopAlert       Loop = "alert"       // Sends changes of health, or heartbeats.
	LoopHistory     Loop = "history"     // Records the last day's metrics for graphs.
	LoopTraces      Loop = "traces"      // Exports traces.
	LoopDomain      Loop = "domain"      // Keeps the node's own Samba in its Active Directory domain.
	LoopSetting     Loop = "setting"     // Applies a protocol or repository that is set for the cluster.
)

// LoopPermissions converts the permissions and access lists of an SMB share's existing files.
const LoopPermissions Loop = "permissions"

// The loops of SMB shares and file servers.
const (
	LoopRecycle   Loop = "recycle"   // Prepares and purges the recycle bin for a share's files.
	LoopSync      Loop = "sync"      // Makes the changes of a share with DurableOnFlush durable.
	LoopDiscovery Loop = "discovery" // Runs a daemon that announces a file server.
)

// LoopPath checks that a multipath host which uses a volume is also connected to the node. Its
// failure causes ReasonNoPath, and only if the node has a replica.
const LoopPath Loop = "path"

// LoopReservations stores the SCSI reservations of a synchronous volume.
const LoopReservations Loop = "reservations"

// LoopNetwork connects a node to the second network.
const LoopNetwork Loop = "network"

// LoopStateBackup saves the cluster's state in a repository. Only the leader runs it.
const LoopStateBackup Loop = "state_backup"

// LoopBackupCheck checks that a share with a schedule has a backup that would survive its disk.
const LoopBackupCheck Loop = "backup_check"

// The checks of a file share's usage.
const (
	LoopSpace     Loop = "space"      // Checks that it is below Share.WarningPercent.
	LoopLastSpace Loop = "last_space" // Checks that writes are not about to fail.
)

// Reason returns the condition reason to report when the loop fails.
func (l Loop) Reason() Reason {
	if l == LoopSpace || l == LoopLastSpace {
		return ReasonShareFull
	}
	return Reason(l + "_failing")
}

// ChecksService reports whether the loop checks that its node could serve shares.
func (l Loop) ChecksService() bool { return l == LoopServe || l == LoopLink || l == LoopPort }

// Health returns the health level to report when the loop fails.
func (l Loop) Health() Health {
	switch l {
	case LoopReplication, LoopBackup, LoopFailover, LoopFence, LoopCertificate, LoopStateBackup, LoopState, LoopLastSpace, LoopSync, LoopKeys, LoopUnlock, LoopReservations:
		return HealthAtRisk
	case LoopFlush:
		return HealthUnavailable
	}
	return HealthDegraded
}

// LoopID identifies one running loop on a node.
type LoopID struct {
	Loop Loop
	// Instance identifies the loop's subject, such as a replica ID or a webhook name. It is empty
	// for loops that run once per node.
	Instance string
}

// LoopFailure records that a background loop fails or has stopped making progress. The row exists
// until its node reports that the loop has recovered.
type LoopFailure struct {
	Node NodeID
	ID   LoopID
	// Owner is the ID of the share, group, pool or node whose health the failure affects.
	Owner       string
	Message     string // Text of the last error.
	Since       int64  // Time of the first failure, in Unix nanoseconds.
	LastSuccess int64  // Time of the last success, or 0 if there was none since the server started.
}
