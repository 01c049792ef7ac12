// Package group implements the actor of a consistency group. The actor takes group snapshots, runs
// the group's snapshot schedule, and cancels overdue group promotions and reverts. It runs on the
// node that has the active replica of the group's first member.
package group

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
)

// Member identifies a replica to snapshot and the ID of the new snapshot. The replica's node
// rejects the request if Epoch is not the replica's current epoch.
type Member struct {
	Node     cairn.NodeID
	Replica  cairn.ReplicaID
	Epoch    uint64
	Snapshot cairn.SnapshotID
}

// Barrier snapshots several replicas at a single point in time, even if they are on different
// nodes.
type Barrier interface {
	// Cut takes the snapshots and returns the longest time for which client writes were quiesced.
	// After an error, some snapshots may exist, and all of them must be discarded.
	Cut(ctx context.Context, members []Member) (held time.Duration, err error)
}
