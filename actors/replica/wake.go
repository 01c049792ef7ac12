package replica

import (
	"context"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// WaitForLogCatchUp blocks until the node has applied everything committed before the call,
// retrying at the given interval. The caller should then wake all actors: they could not act
// before, and their backoff has grown in the meantime.
func WaitForLogCatchUp(ctx context.Context, viewer Viewer, every time.Duration) {
	pause := time.NewTicker(every)
	defer pause.Stop()
	for {
		if _, err := viewer.ReadView(ctx); err == nil {
			return
		}
		select {
		case <-pause.C:
		case <-ctx.Done():
			return
		}
	}
}

// StartupKeys yields the actors that a node must wake at startup: one for each of its replicas and
// pools.
func StartupKeys(v *fsm.View, node cairn.NodeID) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		for r := range v.ReplicasOn(node) {
			if !yield(actors.Key{Kind: cairn.KindReplica, ID: string(r.ID)}) {
				return
			}
		}
		for p := range v.PoolsOf(node) {
			if !yield(actors.Key{Kind: cairn.KindPool, ID: string(p.ID)}) {
				return
			}
		}
	}
}

// KeysToWake yields the keys of the node's actors that the changes affect. If changes is nil,
// anything may have changed, and it yields all of them.
//
// A change to a replica's desired state updates its row, with three exceptions. A share's first
// standby makes the active replica create sync points, so the standby's row wakes that replica too.
// A rename or transfer changes the name of an export, so the share's row does as well. So does the
// row of a snapshot, which can become a previous version through the report of another replica.
//
// A deleted row wakes no actor, because the actor has normally removed the storage object already.
// After a forced removal, Guard rejects the exports immediately, and the next Sweeper run finds the
// object.
func KeysToWake(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	if changes == nil {
		return StartupKeys(v, node)
	}
	return func(yield func(actors.Key) bool) {
		for _, change := range changes {
			if active := exportingReplica(v, change); active != nil && active.Node == node && !yield(actors.Key{Kind: cairn.KindReplica, ID: string(active.ID)}) {
				return
			}
			if change.Table != fsm.TableReplicas {
				continue
			}
			row := v.Replica(cairn.ReplicaID(change.Key))
			if row == nil {
				continue
			}
			if row.Node == node && !yield(actors.Key{Kind: cairn.KindReplica, ID: change.Key}) {
				return
			}
			for r := range missingMirrorsOfBlockedClone(v, row.Share) {
				if r.Node == node && !yield(actors.Key{Kind: cairn.KindReplica, ID: string(r.ID)}) {
					return
				}
			}
			if source := activeToNotify(v, row); source != nil && source.Node == node && !yield(actors.Key{Kind: cairn.KindReplica, ID: string(source.ID)}) {
				return
			}
		}
	}
}

// exportingReplica returns the replica whose exports depend on a changed share or snapshot, or nil.
func exportingReplica(v *fsm.View, change fsm.Change) *cairn.Replica {
	switch change.Table {
	case fsm.TableShares:
		return namedReplica(v, cairn.ShareID(change.Key))
	case fsm.TableSnapshots:
		if snap := v.Snapshot(cairn.SnapshotID(change.Key)); snap != nil {
			if share := v.Share(snap.Share); share != nil && share.Protocol.Traits().Versions {
				return v.Replica(share.Active)
			}
		}
	}
	return nil
}

// activeToNotify returns the active replica of a mirror, or of an empty standby that awaits its
// first copy. It returns nil for any other row.
func activeToNotify(v *fsm.View, row *cairn.Replica) *cairn.Replica {
	if row.Role != cairn.RoleStandby || row.Have.Presence == cairn.Present && v.MirrorSet(row.Share) == nil {
		return nil
	}
	share := v.Share(row.Share)
	if share == nil {
		return nil
	}
	return v.Replica(share.Active)
}
