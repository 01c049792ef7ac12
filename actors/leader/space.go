package leader

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// fillSlack keeps a pool that hovers around a level from causing events all the time.
const fillSlack = 5

// reportPoolUsage has the state machine write an event when the disk of a pool fills up. The levels are those of the alert rules in deploy/monitoring.
func (l *limiter) reportPoolUsage(ctx context.Context, view *fsm.View) {
	for pool := range view.Pools() {
		free := l.free(pool.ID)
		if free < 0 || pool.Total <= 0 || !pool.Fault.Healthy() {
			continue
		}
		percent := int64(100 * (1 - float64(free)/float64(pool.Total)))
		command := &fsm.ReportFill{Pool: pool.ID, Percent: fillLevel(percent, pool.Filled)}
		if command.Percent == pool.Filled || len(view.Outdated(fsm.Version(command))) > 0 {
			continue
		}
		if err := cmp.Or(l.propose(ctx, command)); err != nil && ctx.Err() == nil {
			l.Logger.Warn("pool: an event about its free space could not be written", "pool", pool.ID, "percent", percent, "error", err)
		}
	}
}

// fillLevel is the highest level that a pool has reached, or has told of and not left by far.
func fillLevel(percent, told int64) (level int64) {
	for _, at := range []int64{80, 95} {
		if percent >= at || told >= at && percent > at-fillSlack {
			level = at
		}
	}
	return level
}

// reclaimSpace purges the share that was deleted first from each pool that is nearly full. The state
// machine itself frees what a new share needs.
func (l *limiter) reclaimSpace(ctx context.Context, view *fsm.View) {
	oldest := make(map[cairn.PoolID]*cairn.Share)
	for s := range view.InBin("") {
		for r := range view.ReplicasOf(s.ID) {
			if first := oldest[r.Pool]; l.isNearlyFull(view.Pool(r.Pool)) && (first == nil || s.Bin.At < first.Bin.At) {
				oldest[r.Pool] = s
			}
		}
	}
	chosen := make(map[cairn.ShareID]bool)
	for pool, s := range oldest {
		if !isFreeingSpace(view, pool) {
			chosen[s.ID] = true
		}
	}
	for _, id := range slices.Sorted(maps.Keys(chosen)) {
		in := l.input(share.ByLimiter)
		in.Telemetry.NeedsSpace = true
		if err := l.runPlan(ctx, view, id, in); err != nil {
			return
		}
	}
}

// isNearlyFull reports whether a pool has less than a tenth free, or reports that it is out of space.
func (l *limiter) isNearlyFull(pool *cairn.Pool) bool {
	free := l.free(pool.ID)
	return pool.Fault.Code == cairn.FaultNoSpace || free >= 0 && free < pool.Total/10
}

func (l *limiter) free(pool cairn.PoolID) int64 {
	if l.Free == nil {
		return -1
	}
	return l.Free(pool)
}

// isFreeingSpace reports whether a share is being deleted from the pool. How much that frees is
// unknown until it is gone.
func isFreeingSpace(view *fsm.View, id cairn.PoolID) bool {
	for r := range view.ReplicasIn(id) {
		if view.Share(r.Share).Status == cairn.StatusDeleting && view.Node(r.Node).State == cairn.NodeUp {
			return true
		}
	}
	return false
}
