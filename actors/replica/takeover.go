package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// On some pools a standby's own data lags behind its sync points, and a revert to one of them is a
// full copy. The code here finds out in advance whether such a copy fits.

// takeoverCost is the free space that a standby needs to take over from a sync point.
type takeoverCost struct {
	pool     cairn.PoolID
	point    cairn.SnapshotID
	bytes    int64
	compared bool // with the standby's data; bytes is 0 if they are equal
}

// measureTakeover updates the takeover cost of a standby, once for each sync point. The comparison
// may read all data, so it runs only when the copy does not fit.
func (a *async) measureTakeover(ctx context.Context) error {
	row := a.want.Replica
	pool := a.pool()
	sizer, copies := pool.(drivers.RevertSizer)
	if !copies || row.Role != cairn.RoleStandby || a.looked != nil || !a.have.ready() {
		return nil
	}
	newest := a.have.newestPoint()
	if newest == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.deadline(OpRevert))
	defer cancel()
	a.mu.Lock()
	cost := a.syncs[a.id].cost
	a.mu.Unlock()
	if _, prepared := a.results.done[stepKey{OpPrepare, newest}]; cost.point != newest || prepared {
		bytes, err := sizer.RevertSize(ctx, a.id, newest)
		if err != nil {
			return err
		}
		cost = takeoverCost{pool: row.Pool, point: newest, bytes: bytes}
	}
	if !cost.compared && obstacle(ctx, sizer, cost.bytes) != "" {
		differs, err := a.points.differs(ctx, newest)
		if err != nil {
			return err
		}
		if cost.compared = true; !differs {
			cost.bytes = 0
		}
	}
	a.noteSync(a.id, func(s *SyncState) { s.cost = cost })
	return nil
}

// addObstacles compares the takeover costs with the space that is free now.
func (a *Actor) addObstacles(ctx context.Context, states []SyncState) {
	for i, state := range states {
		if sizer, ok := a.pools()[state.cost.pool].(drivers.RevertSizer); ok && state.cost.point == state.Newest {
			states[i].Obstacle = obstacle(ctx, sizer, state.cost.bytes)
		}
	}
}

// obstacle describes a copy that is known not to fit, or returns "". A pool that does not respond
// is no obstacle here: the actor reports that as a fault.
func obstacle(ctx context.Context, pool drivers.RevertSizer, bytes int64) string {
	if bytes == 0 || !errors.Is(pool.CheckCopy(ctx, bytes), cairn.ErrNoSpace) {
		return ""
	}
	const unit = 1 << 20
	return fmt.Sprintf("needs %s of free space to copy its data, and its pool is too full", cairn.FormatSize((bytes+unit-1)/unit*unit))
}
