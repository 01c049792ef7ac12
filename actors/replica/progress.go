package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
)

// A standby has stalled when its lag exceeds both stallIntervals sync intervals and minStall.
const (
	stallIntervals = 6
	minStall       = time.Minute
)

// monitor reports whether this pass has advanced replication. The error of the pass
// cannot serve for that: a failed sync point is retried only in the next interval, so the passes in
// between succeed, and a failure of the sender is no error of the standby's pass.
func (a *async) monitor(ctx context.Context) {
	if a.cfg.ObserveReplication == nil {
		return
	}
	switch {
	case a.want.Replica.Role == cairn.RoleStandby:
		a.cfg.ObserveReplication(a.id, a.standbyStall(ctx))
	case len(a.want.Standbys) == 0:
		a.cfg.ObserveReplication(a.id, nil)
	case a.cutter.due && a.looked == nil:
		a.cfg.ObserveReplication(a.id, a.results.failed[stepKey{OpSync, ""}])
	}
}

// standbyStall returns why a standby does not follow the active replica or could not replace it.
func (a *async) standbyStall(ctx context.Context) error {
	if a.want.ActiveDown || a.want.Replica.Want.Presence != cairn.Present {
		return nil
	}
	if _, pulled := a.results.done[stepKey{OpPull, ""}]; !pulled || a.follower.source != nil {
		return a.follower.source
	}
	a.mu.Lock()
	state := a.syncs[a.id]
	a.mu.Unlock()
	limit := max(stallIntervals*a.want.Interval, minStall) * time.Duration(a.cfg.Patience)
	if !state.AsOf.IsZero() && a.cfg.Now().Sub(state.AsOf) > limit {
		return fmt.Errorf("the standby is more than %s behind the active replica", limit)
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	states := []SyncState{state}
	if a.addObstacles(ctx, states); states[0].Obstacle != "" {
		return errors.New("the standby could not take over: it " + states[0].Obstacle)
	}
	return nil
}
