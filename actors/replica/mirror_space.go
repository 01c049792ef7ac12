package replica

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/space"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// fullDuration is how long a volume counts as full after the last sign of that. It outlasts the
// pause between two terms.
const fullDuration = 2 * maxLeadPause

// poolSpaces has the reserves of the local pools, and the gauges of all pools that their volumes use.
type poolSpaces struct {
	mu       sync.Mutex
	reserves map[cairn.PoolID]*space.Reserve
	gauges   map[cairn.PoolID]*space.Gauge
	logs     map[cairn.PoolID]*writelog.Budget
}

// directoryPool is a pool whose volumes are files in one file system.
type directoryPool interface{ Dir() string }

// datasetPool is a ZFS pool.
type datasetPool interface{ ThinMountpoint() string }

// findReserve returns nil if a local pool has no reserve.
func (a *Actor) findReserve(id cairn.PoolID) *space.Reserve {
	pool, row := a.pools()[id], a.cfg.Viewer.View().Pool(id)
	if pool == nil || row == nil || a.cfg.MeasurePool == nil {
		return nil
	}
	a.spaces.mu.Lock()
	defer a.spaces.mu.Unlock()
	if a.spaces.reserves[id] == nil {
		switch pool := pool.(type) {
		case directoryPool:
			a.spaces.reserves[id] = space.NewReserve(pool.Dir())
		case datasetPool:
			if pool.ThinMountpoint() != "" && row.Total > 0 {
				a.spaces.reserves[id] = space.NewZFSReserve(pool.ThinMountpoint(), row.Total)
			}
		}
	}
	return a.spaces.reserves[id]
}

// MeasurePool returns the space that a local pool has for synchronous volumes.
func (a *Actor) MeasurePool(ctx context.Context, id cairn.PoolID) (space.Free, error) {
	if reserve := a.findReserve(id); reserve != nil {
		deferred := a.logBudget(id).Deferred()
		free, err := reserve.Measure(ctx)
		return space.Free{ForData: free.ForData - deferred, ForDeleting: free.ForDeleting - deferred}, err
	}
	return space.Unlimited(), nil
}

// findGauges returns the gauges of the replicas' pools.
func (a *Actor) findGauges(view *fsm.View, ids ...cairn.ReplicaID) (gauges []*space.Gauge) {
	a.spaces.mu.Lock()
	defer a.spaces.mu.Unlock()
	for _, id := range ids {
		row := view.Replica(id)
		if row == nil || a.cfg.MeasurePool == nil {
			continue
		}
		if pool := row.Pool; a.spaces.gauges[pool] == nil {
			measure := func(ctx context.Context) (space.Free, error) { return a.measureAnyPool(ctx, pool) }
			a.spaces.gauges[pool] = space.NewGauge(measure, a.cfg.Logger.With("pool", pool))
		}
		gauges = append(gauges, a.spaces.gauges[row.Pool])
	}
	return gauges
}

func (a *Actor) measureAnyPool(ctx context.Context, id cairn.PoolID) (space.Free, error) {
	switch pool := a.cfg.Viewer.View().Pool(id); {
	case pool == nil:
		return space.Free{}, fmt.Errorf("pool %s: %w", id, cairn.ErrNotFound)
	case pool.Node != a.cfg.Node:
		return a.cfg.MeasurePool(ctx, pool.Node, id)
	}
	return a.MeasurePool(ctx, id)
}

// describeSpace returns what decides whether the writes of a primary fit.
func (a *Actor) describeSpace(view *fsm.View, primary cairn.ReplicaID) space.Volume {
	share := view.Share(view.Replica(primary).Share)
	if view.Type(share.Type).Specs["zfs:thick"] == "true" { // The pool's free space omits the volume's own.
		return space.Volume{}
	}
	pool := view.Pool(view.Replica(primary).Pool)
	hidesHoles := pool != nil && (pool.Driver == "zfs" || pool.Driver == "lvm")
	v := space.Volume{SharesBlocks: share.Source != "" || hidesHoles, HasFileSystem: share.IsOnVolume}
	for range view.SnapshotsOf(share.ID) {
		v.SharesBlocks = true
		break
	}
	if set := view.MirrorSet(share.ID); set != nil {
		// A write that waits for an eligible replica must fit there too.
		v.Gauges, v.MinCopies = a.findGauges(view, slices.Concat(set.Members, set.Eligible)...), int(set.MinCopies)
	}
	return v
}

// checkRevertFits returns an error unless as many mirrors as the volume needs are known to have space
// for a revert. It measures their pools, because a gauge may be outdated.
func (m *syncStrategy) checkRevertFits(ctx context.Context, id cairn.SnapshotID) error {
	pools, own := m.describeSpace(m.view, m.id).Pools, m.findGauges(m.view, m.id)
	gauges := slices.DeleteFunc(pools.Gauges, func(g *space.Gauge) bool { return slices.Contains(own, g) })
	needed := min(len(gauges), pools.MinCopies-1)
	if needed <= 0 {
		return nil
	}
	var unmeasured error
	free := make([]int64, len(gauges))
	for i, gauge := range gauges {
		if measured, err := gauge.Measure(ctx); err != nil {
			unmeasured = err
		} else {
			free[i] = max(0, measured.ForDeleting)
		}
	}
	slices.Sort(free)
	err := m.primary.CheckRevertFits(ctx, id, free[len(free)-needed])
	if err != nil && unmeasured != nil {
		return fmt.Errorf("%w, or wait for a mirror whose space is unknown: %w", err, unmeasured)
	}
	return err
}

// mayUseBallast reports whether a volume depends on a replica whose pool is full. Any other replica
// is ejected instead, because hosts continue to write and would use up the ballast.
func (a *Actor) mayUseBallast(id cairn.ReplicaID) bool {
	view := a.cfg.Viewer.View()
	row := view.Replica(id)
	if row == nil || row.IsAsync || view.RunningRestore(row.Share) != nil { // No limiter stops a restore.
		return false
	}
	set := view.MirrorSet(row.Share)
	if set == nil {
		return false
	}
	others := slices.DeleteFunc(slices.Clone(set.Members), func(member cairn.ReplicaID) bool { return member == id })
	pools := space.Pools{Gauges: a.findGauges(view, others...), MinCopies: int(set.MinCopies)}
	return len(others) < pools.MinCopies || slices.Contains(set.Members, id) && pools.Free().IsFull()
}

// refillBallast covers pools that no host's write causes to be measured.
func (m *syncStrategy) refillBallast() {
	for _, gauge := range m.findGauges(m.view, m.id) {
		gauge.Refresh()
	}
}

// checkGauges returns why a primary counts the pool of a working member as unlimited.
func (m *syncStrategy) checkGauges() (failure error) {
	for _, id := range m.set.Members {
		row := m.view.Replica(id)
		if m.primary == nil || row == nil || !isReadyToMirror(m.view, row) {
			continue
		}
		for _, gauge := range m.findGauges(m.view, id) {
			if err := gauge.Err(); err != nil {
				gauge.Refresh() // An idle volume would never notice the recovery.
				failure = fmt.Errorf("the pool on node %s: cannot measure its free space, so writes may fill it: %w", m.view.Node(row.Node).Name, err)
			}
		}
	}
	m.hasUnmeasuredPool = failure != nil
	return failure
}

// prepareDeletion lets a snapshot's layer be merged on a pool that other writers have filled.
func (m *syncStrategy) prepareDeletion(ctx context.Context) {
	if reserve := m.findReserve(m.want.Replica.Pool); reserve != nil {
		if err := reserve.PrepareDeletion(ctx); err != nil {
			m.cfg.Logger.Warn("pool: cannot release space for the deletion of a snapshot", "pool", m.want.Replica.Pool, "error", err)
		}
	}
}

// recordFull wakes the actor when the volume becomes full, and when that has ended.
func (v *mirrorVolume) recordFull() {
	v.mu.Lock()
	wasFull := time.Now().Before(v.fullUntil)
	if v.fullUntil = time.Now().Add(fullDuration); v.fullTimer == nil {
		v.fullTimer = time.AfterFunc(fullDuration, v.wake)
	} else {
		v.fullTimer.Reset(fullDuration)
	}
	v.mu.Unlock()
	if !wasFull {
		v.wake()
	}
}

// writesWaitForSpace reports whether full pools have just held back new data, or stopped the primary.
// That outlasts its role, which goes round while pools without a reserve are full.
func (v *mirrorVolume) writesWaitForSpace() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return time.Now().Before(v.fullUntil)
}
