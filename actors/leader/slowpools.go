package leader

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// reportSlowPools records which pools have become slow, and which have recovered.
func (l *limiter) reportSlowPools(ctx context.Context, view *fsm.View) {
	if view.CommandVersion() < fsm.Version(&fsm.ReportSlowPool{}) {
		return
	}
	latencies := l.poolLatencies(view)
	limit := cairn.SlowDiskLatency * time.Duration(max(1, l.Patience))
	for pool := range view.Pools() {
		own, isKnown := latencies[pool.ID]
		hasRecovered := pool.IsSlow() && isKnown && own.Typical < limit
		hasSlowed := !pool.IsSlow() && own.Sustained >= limit && isOutlier(pool, latencies)
		if !hasRecovered && !hasSlowed {
			continue
		}
		if cmp.Or(l.propose(ctx, &fsm.ReportSlowPool{Pool: pool.ID, IsSlow: hasSlowed})) != nil {
			return // The next round decides again.
		}
		l.Logger.Warn("pool: the speed of its disk has changed", "pool", pool.ID, "slow", hasSlowed, "latency", own.Typical)
	}
}

// poolLatencies returns the known latencies of the working pools.
func (l *limiter) poolLatencies(view *fsm.View) map[cairn.PoolID]cairn.DiskLatency {
	if l.Latency == nil {
		return nil
	}
	all := make(map[cairn.PoolID]cairn.DiskLatency)
	for pool := range view.Pools() {
		if latency := l.Latency(pool.ID); latency.Typical > 0 && pool.Fault.Healthy() && view.Node(pool.Node).State == cairn.NodeUp {
			all[pool.ID] = latency
		}
	}
	return all
}

// isOutlier reports whether most pools of the other nodes are much faster. A cause that the nodes
// share therefore blames no disk.
func isOutlier(pool *cairn.Pool, latencies map[cairn.PoolID]cairn.DiskLatency) bool {
	var others, faster int
	for id, latency := range latencies {
		if node, _ := id.Split(); node == pool.Node {
			continue
		}
		if others++; latency.IsFarBelow(latencies[pool.ID].Sustained) {
			faster++
		}
	}
	return 2*faster > others
}

func replicasInSlowPools(view *fsm.View) (all []*cairn.Replica) {
	for pool := range view.Pools() {
		if pool.IsSlow() {
			all = slices.AppendSeq(all, view.ReplicasIn(pool.ID))
		}
	}
	return all
}

// replacesSlowWithSlow reports whether a repair would copy an intact standby from one slow pool to
// the same or another, where it would fall behind again.
func replacesSlowWithSlow(view *fsm.View, command fsm.Command, target cairn.PoolID) bool {
	var old *cairn.Replica
	switch c := command.(type) {
	case *fsm.MoveShare:
		old = view.Replica(c.From)
	case *fsm.AddReplica:
		old = view.Replica(c.Replaces)
	}
	return old != nil && view.Pool(target).IsSlow() && view.IsTooSlow(old) && old.Have.Fault.Healthy() &&
		view.Pool(old.Pool).Fault.Healthy() && view.Node(old.Node).State == cairn.NodeUp
}
