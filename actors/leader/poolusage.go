package leader

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// usageHysteresis is how many percentage points a pool's usage must fall below a level to leave it.
// It prevents repeated events when usage hovers around a level.
const usageHysteresis = 5

// reportPoolUsage proposes an event for each pool whose usage level has changed. The levels match
// the alert rules in deploy/monitoring.
func (l *limiter) reportPoolUsage(ctx context.Context, view *fsm.View) {
	for pool := range view.Pools() {
		free := l.freeBytes(pool.ID)
		if free < 0 || pool.Total <= 0 || !pool.Fault.Healthy() {
			continue
		}
		percent := int64(100 * (1 - float64(free)/float64(pool.Total)))
		command := &fsm.ReportFill{Pool: pool.ID, Percent: usageLevel(percent, pool.Filled)}
		if command.Percent == pool.Filled || len(view.OutdatedNodeNames(fsm.Version(command))) > 0 {
			continue
		}
		if err := cmp.Or(l.propose(ctx, command)); err != nil && ctx.Err() == nil {
			l.Logger.Warn("pool: cannot record the usage event", "pool", pool.ID, "percent", percent, "error", err)
		}
	}
}

// usageLevel returns the highest level (80 or 95) that percent has reached, or 0. A level that was
// already reported still applies until usage falls usageHysteresis points below it.
func usageLevel(percent, reported int64) (level int64) {
	for _, at := range []int64{80, 95} {
		if percent >= at || reported >= at && percent > at-usageHysteresis {
			level = at
		}
	}
	return level
}

// purgeRecycleBinOfFullPools purges one share in the recycle bin from each pool that is nearly
// full.
func (l *limiter) purgeRecycleBinOfFullPools(ctx context.Context, view *fsm.View) {
	recycled := make(map[cairn.PoolID][]*cairn.Replica)
	for s := range view.InBin("") {
		if s.Bin.HasLocks {
			continue
		}
		for r := range view.ReplicasOf(s.ID) {
			// If the node is down, the measurement is outdated, and a purge would free nothing.
			if view.Node(r.Node).State == cairn.NodeUp && l.isNearlyFull(view.Pool(r.Pool)) && !hasForeignClone(view, r) && !view.IsPinnedImage(s) {
				recycled[r.Pool] = append(recycled[r.Pool], r)
			}
		}
	}
	chosen := make(map[cairn.ShareID]bool)
	for pool, replicas := range recycled {
		if isFreeingSpace(view, pool) {
			continue
		}
		replicas, err := l.withoutNegligible(ctx, view, view.Pool(pool), replicas)
		if err != nil && ctx.Err() == nil {
			l.Logger.Warn("pool: is nearly full, but its recycle bin cannot be measured", "pool", pool, "error", err)
		}
		if len(replicas) > 0 {
			oldest := slices.MinFunc(replicas, func(a, b *cairn.Replica) int {
				return cmp.Compare(purgeOrder(view.Share(a.Share)), purgeOrder(view.Share(b.Share)))
			})
			chosen[oldest.Share] = true
		}
	}
	for _, id := range slices.Sorted(maps.Keys(chosen)) {
		in := l.newSharePlanInput(share.ByLimiter)
		in.Telemetry.NeedsSpace = true
		if err := l.proposePlannedSteps(ctx, view, id, in); err != nil {
			return
		}
	}
}

// purgeOrder sorts by age, but puts cached images first, because only they can be downloaded again.
func purgeOrder(s *cairn.Share) int64 {
	if s.IsCachedImage {
		return math.MinInt64 + s.Bin.At
	}
	return s.Bin.At
}

// withoutNegligible drops the smallest replicas, which together use at most 1 MiB or 1% of the
// pool's free space. Purging them would not help the pool.
func (l *limiter) withoutNegligible(ctx context.Context, view *fsm.View, pool *cairn.Pool, replicas []*cairn.Replica) ([]*cairn.Replica, error) {
	if l.Used == nil || view.CommandVersion() < fsm.EvictionVersion || slices.Contains(pool.Capabilities, cairn.CapThick) {
		return replicas, nil
	}
	used, err := l.Used(ctx, view, replicas)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(replicas, func(a, b *cairn.Replica) int { return cmp.Compare(used[a.ID], used[b.ID]) })
	allowance := max(1<<20, l.freeBytes(pool.ID)/100)
	var rest []*cairn.Replica
	for _, r := range replicas {
		bytes, isKnown := used[r.ID]
		if allowance -= bytes; !isKnown || allowance < 0 {
			rest = append(rest, r)
		}
	}
	return rest, nil
}

// hasForeignClone reports whether another project's linked clone blocks the replica's deletion.
func hasForeignClone(view *fsm.View, r *cairn.Replica) bool {
	if !slices.Contains(view.Pool(r.Pool).Capabilities, cairn.CapLinkedClone) {
		return false
	}
	for snap := range view.SnapshotsOf(r.Share) {
		for clone := range view.SharesFrom(snap.ID) {
			for other := range view.ReplicasOf(clone.ID) {
				isCloned := other.ID == clone.Active || view.CloneSource(other) != nil
				if isCloned && other.Pool == r.Pool && clone.Project != view.Share(r.Share).Project {
					return true
				}
			}
		}
	}
	return false
}

// isNearlyFull reports whether the pool is less than 10% free or has a no-space fault.
func (l *limiter) isNearlyFull(pool *cairn.Pool) bool {
	free := l.freeBytes(pool.ID)
	return pool.Fault.Code == cairn.FaultNoSpace || free >= 0 && free < pool.Total/10
}

// freeBytes returns the pool's free space, or -1 if it is unknown.
func (l *limiter) freeBytes(pool cairn.PoolID) int64 {
	if l.Free == nil {
		return -1
	}
	return l.Free(pool)
}

// isFreeingSpace reports whether a share is being deleted from the pool. The amount of space that
// this frees is unknown until the deletion completes.
func isFreeingSpace(view *fsm.View, id cairn.PoolID) bool {
	for r := range view.ReplicasIn(id) {
		if view.Share(r.Share).Status == cairn.StatusDeleting && !hasForeignClone(view, r) {
			return true
		}
	}
	return false
}
