package cairn

// Replica is one copy of a share in one pool.
//
// Each field has a single writer. Commands from the API and the leader write Want, Role, Epoch and
// Generation. Reports from the replica's node write Have. A report carries the generation and epoch
// that the node acted on, and the state machine rejects stale reports.
type Replica struct {
	ID         ReplicaID
	Share      ShareID
	Node       NodeID
	Pool       PoolID
	Role       Role
	State      ReplicaState
	Epoch      uint64 // Fencing token, increased on every role change.
	Generation uint64 // Version of the desired state; increases when Want, access rules or snapshots change.
	Want       ReplicaWant
	Have       ReplicaHave
	CreatedAt  int64
	// OutOfSyncAt is when the replica last fell out of sync. It is 0 if the replica has been out of
	// sync since its creation.
	OutOfSyncAt int64 `since:"8"`
	// Corrupt is the corruption that a failover test found on this standby. It stays set until the
	// data is discarded or the replica is promoted by force.
	Corrupt Fault `since:"8"`
	// Annotations are key-value pairs that programs keep with the replica.
	Annotations map[string]string `json:",omitempty" since:"8"`
	// IsAsync marks a standby of a synchronous volume that receives only sync points. It is never a
	// member, so its State stays out_of_sync; see DisplayState.
	IsAsync bool `json:",omitempty" since:"8"`
	// IsPinned is set if a user chose the zone or pool of this standby, or of the one it replaces.
	IsPinned bool `json:",omitempty" since:"9"`
	// IsReplaced marks a lost replica that a repair has retained beside its replacement. It is cleared
	// once the share has no more replicas than it should.
	IsReplaced bool `json:",omitempty" since:"9"`
	// WasInSyncIn is the epoch in which an asynchronous standby was in sync until its node went down.
	// It is 0 if the standby is out of sync for another reason too.
	WasInSyncIn uint64 `json:",omitempty" since:"10"`
	// Verification is the check of the remaining data that precedes this replica's removal.
	Verification Verification `json:",omitzero" since:"11"`
}

// StepVerifying is the step of a removal or retype until its verification has ended.
const StepVerifying = "verifying"

// Verification proves that a standby is not the only good copy of its share. For a synchronous
// volume, a scrub does that, and only StartedAt is set. Any other standby compares its newest
// snapshots and sync point with those of the active replica.
type Verification struct {
	// StartedAt is in Unix nanoseconds, or 0 if no removal waits.
	StartedAt int64
	// NextOrder is the Order of the first snapshot after the start. Comparing those too might never end.
	NextOrder uint64
	// Against is the active replica to which the following fields refer.
	Against ReplicaID
	// Snapshot is the last one that was equal. Snapshots are compared in the order of their IDs.
	Snapshot   SnapshotID
	IsComplete bool
	// Obstacle is why the comparison cannot continue now, or "".
	Obstacle string
	// Difference describes what differs. Only a complete comparison without one clears it.
	Difference string
}

// DisplayState returns the state that users see. It differs from State only if IsAsync is set.
func (r *Replica) DisplayState() ReplicaState {
	if r.IsAsync && r.Have.InSync && r.Want.Presence == Present {
		return ReplicaInSync
	}
	return r.State
}

// Settled reports whether the replica's node has reported the current generation without a fault.
func (r *Replica) Settled() bool { return r.Have.Generation == r.Generation && r.Have.Fault.Healthy() }

// Ref returns a reference to the replica.
func (r *Replica) Ref() Ref { return Ref{Kind: KindReplica, ID: string(r.ID)} }

// Role is the desired role of a replica: active or standby.
type Role string

// The replica roles. A share has at most one active replica, and only that replica is writable.
const (
	RoleActive  Role = "active"
	RoleStandby Role = "standby"
)

// RoleFailure records that a fault has taken the active role from a replica, or has kept it from
// taking that role.
type RoleFailure struct {
	Replica ReplicaID
	Kind    RoleFailureKind
	At      int64
}

// RoleFailureKind says how a replica has failed in the active role.
type RoleFailureKind string

// The kinds of role failures.
const (
	RoleFailedOver RoleFailureKind = "failover"  // Its node or pool was lost.
	RoleHandedOver RoleFailureKind = "handover"  // It still ran, but had a fault.
	RoleNotTaken   RoleFailureKind = "promotion" // Its promotion has failed or was cancelled.
)

// ReplicaState is the replication state of a replica, like Manila's replica_state.
type ReplicaState string

// The replica states. Only a standby can be in_sync or out_of_sync.
const (
	ReplicaActive    ReplicaState = "active"
	ReplicaInSync    ReplicaState = "in_sync"
	ReplicaOutOfSync ReplicaState = "out_of_sync"
)

// Presence states whether an object should exist (desired state) or does exist (observed state) in
// its pool.
type Presence string

// The presence values. Released means that the data stays in the pool but loses Cairn's ownership
// tag, as the unmanage operation requests.
const (
	Present  Presence = "present"
	Absent   Presence = "absent"
	Released Presence = "released"
)

// ReplicaWant is the desired state of a replica.
type ReplicaWant struct {
	Presence Presence
	Size     int64
	// Source is the snapshot from which the replica is created. The snapshot is cloned if
	// SourceReplica is in the same pool, and received from SourceReplica otherwise.
	Source        SnapshotID
	SourceReplica ReplicaID
	// Adopt is the name of an existing object in the pool that the manage operation adopts as the
	// replica.
	Adopt string
	// Revert is the snapshot to revert to. The share is not exported while Revert is set, so
	// repeating the revert after a crash cannot destroy an acknowledged write.
	Revert SnapshotID
	// Release is the name that the unmanage operation gives the object when Presence is Released.
	Release string
	// Sealed tells the node to stop all writes and take a final sync point. Sealing is the first
	// step of a planned promotion.
	Sealed bool
	// SyncTo is the sync point that a standby must have before it can be promoted.
	SyncTo SnapshotID
	// Keep specifies the diverged data that the node must preserve in a snapshot before it rolls
	// the replica back.
	Keep Divergence
	// Back requests a rollback after a failover to this replica. Before exporting the share, the
	// node preserves data newer than Back.Base as Back.Snapshot, and then reverts to Back.Base.
	Back Divergence `since:"3"`
	// CheckOnly turns Revert into a dry run: the node unexports the share and checks that the
	// revert can succeed, but changes no data.
	CheckOnly bool `since:"8"`
	// Discard tells a corrupt standby or a former mirror to delete its data, so that it receives a
	// full copy.
	Discard bool `since:"8"`
	// IsUnverified tells a standby to change nothing and to report its history, because its data may
	// be newer than the cluster's state. Keep is set too, and applies afterwards.
	IsUnverified bool `json:",omitempty" since:"9"`
	// IsRedundant is set with IsUnverified if the active replica has all acknowledged writes.
	IsRedundant bool `json:",omitempty" since:"9"`
	// IsConversionTarget marks a volume that receives the files of its share. It is not a standby.
	IsConversionTarget bool `json:",omitempty" since:"9"`
}

// Divergence describes writes that may exist on only one replica. That replica was active when
// another replica was promoted from the sync point Base. The writes after Base must be preserved as
// the diverged snapshot Snapshot. The zero value means that there is nothing to preserve.
type Divergence struct {
	Snapshot SnapshotID
	Base     SnapshotID
}

// ReplicaHave is the observed state of a replica, as its node last reported it.
type ReplicaHave struct {
	Generation uint64 // Generation that the node acted on, or 0 before the first report.
	Presence   Presence
	Size       int64
	Locations  []ExportLocation
	Fault      Fault
	// Sealed is the final sync point, taken after all writes stopped. It is empty while clients can
	// write.
	Sealed SnapshotID
	// Synced is the standby's newest sync point at the time of the report. The node does not send a
	// report for every sync.
	Synced SnapshotID
	// InSync is true if the standby lags the active replica by at most a few sync intervals.
	InSync bool
	// Kept acknowledges a request to preserve diverged data (Want.Keep). The node sets it to
	// Want.Keep.Snapshot once it has handled the request. Diverged is true if the replica had
	// diverged data to preserve.
	Kept     SnapshotID
	Diverged bool
	// Epoch is the newest epoch that was recorded on the storage object while the replica was
	// active. If the object later has a lower epoch, the disk was restored from an older image.
	Epoch uint64 `since:"3"`
	// Led is true if the replica appears to have become active in Epoch. Nodes report it only while
	// replicas are compared after a cluster restore, and not every pool can determine it.
	Led bool `since:"3"`
	// History is the age of the data, and Term the highest MirrorSet.Term that the replica has seen.
	// Nodes report both only while the share recovers or the replica is unverified.
	History ReplicaHistory `json:",omitzero" since:"9"`
	Term    uint64         `json:",omitempty" since:"9"`
	// SyncPoint is the replica's newest sync point. Nodes report it only during a revert or import.
	SyncPoint SnapshotID `json:",omitempty" since:"9"`
	// LacksSpace is set while a full pool keeps a mirror from catching up, or the primary from
	// writing. It is not a Fault, so that the primary keeps trying.
	LacksSpace bool `json:",omitempty" since:"9"`
}
