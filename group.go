package cairn

import (
	"cmp"
	"time"
)

// Group is a consistency group: a set of shares and volumes in one project that can be snapshotted
// at a single point in time. Members refer to their group through Share.Group.
type Group struct {
	ID          GroupID
	Project     ProjectID
	Name        string
	Description string
	Metadata    map[string]string
	CreatedAt   int64
	// Schedule is the schedule for group snapshots. Scheduled is when the last scheduled group
	// snapshot was requested.
	Schedule  Schedule `since:"3"`
	Scheduled int64    `since:"3"`
	// Failover selects the data from which a member resumes after losing its active replica.
	Failover GroupFailover `since:"3"`
	// DisplayName is free text that need not be unique. If it is nil, clients show Name.
	DisplayName *string `json:",omitempty" since:"8"`
	// Annotations are key-value pairs that programs keep apart from the user's metadata.
	Annotations map[string]string `json:",omitempty" since:"8"`
	// Creator is the user who created the group. It is empty if an earlier version created it.
	Creator string `json:",omitempty" since:"8"`
	// Type is the group's type, or "". The remaining fields need one.
	Type GroupTypeID `json:",omitempty" since:"8"`
	// ShareTypes lists the IDs of the types that members may have. If it is empty, they may have
	// those that the group's type allows.
	ShareTypes []TypeID `json:",omitempty" since:"8"`
	// Zone is the zone in which a share must be active to join, or "" for any.
	Zone string `json:",omitempty" since:"8"`
	// Pool is the preferred pool of the first member, or "". The pool may no longer exist.
	Pool PoolID `json:",omitempty" since:"8"`
}

// GroupFailover selects the data from which a group member resumes after losing its active replica.
type GroupFailover string

// Group failover policies. Neither discards data that any replica has: data newer than the group
// snapshot is preserved as a diverged snapshot.
const (
	// GroupFailoverNewest resumes from the member's newest sync point, so members may resume from
	// different points in time.
	GroupFailoverNewest GroupFailover = ""
	// GroupFailoverSnapshot resumes from the newest group snapshot.
	GroupFailoverSnapshot GroupFailover = "snapshot"
)

// Ref returns a reference to the group.
func (g *Group) Ref() Ref { return Ref{Kind: KindGroup, ID: string(g.ID), Name: g.Name} }

// GroupSnapshot is a set of snapshots, one for each member of a group, all taken at a single point
// in time. If the attempt failed, the row records only the fault.
type GroupSnapshot struct {
	ID          GroupSnapshotID
	Group       GroupID
	Project     ProjectID
	Name        string
	Description string
	Metadata    map[string]string
	State       GroupSnapshotState
	// Snapshots lists the members' snapshots. It is empty if the group snapshot failed.
	Snapshots []SnapshotID
	// Fault is the reason why the group snapshot failed.
	Fault Fault
	// Cutter is the node that coordinates, or coordinated, taking the snapshots.
	Cutter NodeID
	// CreatedAt is when the snapshots were taken. Until they are taken, it is the time of the
	// request.
	CreatedAt int64
	// Held is the longest time for which client writes were quiesced, in nanoseconds.
	Held int64
	// Scheduled is true if the group's schedule created the group snapshot, and may therefore
	// delete it.
	Scheduled bool `since:"3"`
	// DisplayName is free text that need not be unique. If it is nil, clients show Name.
	DisplayName *string `json:",omitempty" since:"8"`
	// Annotations are key-value pairs that programs keep apart from the user's metadata.
	Annotations map[string]string `json:",omitempty" since:"8"`
	// Creator is the user who requested the group snapshot. It is empty if the cluster or an
	// earlier version created it.
	Creator string `json:",omitempty" since:"8"`
	// Order numbers a group's snapshots in request order. It is 0 if an earlier version created the
	// group snapshot.
	Order uint64 `json:",omitempty" since:"10"`
	// LockedFor is the duration of the lock with which the members' snapshots were created.
	LockedFor time.Duration `json:",omitempty" since:"11"`
}

// Compare orders the snapshots of one group from oldest to newest.
func (s *GroupSnapshot) Compare(other *GroupSnapshot) int {
	return cmp.Or(cmp.Compare(s.Order, other.Order), cmp.Compare(s.CreatedAt, other.CreatedAt))
}

// GroupSnapshotState is the progress of a group snapshot.
type GroupSnapshotState string

// The states of a group snapshot. GroupSnapshotError is terminal.
const (
	// GroupSnapshotCreating means that no member snapshot has been taken yet.
	GroupSnapshotCreating GroupSnapshotState = "creating"
	// GroupSnapshotCutting means that some member snapshots may exist, but none is valid yet.
	GroupSnapshotCutting GroupSnapshotState = "cutting"
	// GroupSnapshotCut means that all member snapshots were taken at a single point in time, and
	// standbys are receiving them.
	GroupSnapshotCut GroupSnapshotState = "cut"
	// GroupSnapshotAvailable means that the member snapshots are available.
	GroupSnapshotAvailable GroupSnapshotState = "available"
	// GroupSnapshotError means that the attempt failed and no member snapshot remains.
	GroupSnapshotError GroupSnapshotState = "error"
)

// Pending reports whether the member snapshots have yet to be taken and committed, so that the
// group snapshot can still fail. The members are locked during that time.
func (s GroupSnapshotState) Pending() bool {
	return s == GroupSnapshotCreating || s == GroupSnapshotCutting
}
