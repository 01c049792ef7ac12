package replica

import (
	"context"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// CatchUp blocks until the node has applied everything committed before the call, retrying at the
// given interval. The caller should then wake all actors: they could not act before, and their
// backoff has grown in the meantime.
func CatchUp(ctx context.Context, viewer Viewer, every time.Duration) {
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

// Keys yields the actors that a node must wake at startup: one for each of its replicas and pools.
func Keys(v *fsm.View, node cairn.NodeID) iter.Seq[actors.Key] {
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

// Woken yields the node's actors that the changes affect. If changes is nil, anything may have
// changed, and it yields all of them.
//
// Only the replica table matters, because a replica's row changes with every part of its desired
// state. The exception is a first standby: its need for sync points does not show in the active
// replica's row, so its own row wakes the active replica too.
//
// A deleted row wakes no actor. Normally the actor removed the object before the row was deleted.
// After a forced removal the next sweep finds the object, and the guard rejects its exports as soon
// as the row is gone.
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	if changes == nil {
		return Keys(v, node)
	}
	return func(yield func(actors.Key) bool) {
		for _, change := range changes {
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
			if source := seedingSource(v, row); source != nil && source.Node == node && !yield(actors.Key{Kind: cairn.KindReplica, ID: string(source.ID)}) {
				return
			}
		}
	}
}

// seedingSource returns the active replica from which an empty standby awaits its first copy. It
// returns nil for any other row.
func seedingSource(v *fsm.View, row *cairn.Replica) *cairn.Replica {
	if row.Role != cairn.RoleStandby || row.Have.Presence == cairn.Present {
		return nil
	}
	share := v.Share(row.Share)
	if share == nil {
		return nil
	}
	return v.Replica(share.Active)
}
