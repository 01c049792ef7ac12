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

// reportReplicationHealth passes the outcome of replication to Config.ObserveReplication.
// Reconcile's error would miss two kinds of failure. After a failed sync point, Reconcile succeeds
// until the retry in the next interval. On a standby, Reconcile succeeds even if the sender fails.
func (a *asyncStrategy) reportReplicationHealth(ctx context.Context) {
	if a.cfg.ObserveReplication == nil {
		return
	}
	switch {
	case a.want.Replica.Role == cairn.RoleStandby:
		a.cfg.ObserveReplication(a.id, a.checkStandbyHealth(ctx))
	case len(a.want.Standbys) == 0:
		a.cfg.ObserveReplication(a.id, nil)
	case a.scheduler.isDue && a.observeErr == nil:
		a.cfg.ObserveReplication(a.id, a.results.failed[stepKey{OpSync, ""}])
	}
}

// checkStandbyHealth returns an error if the standby is not keeping up with the active replica or
// could not take over.
func (a *asyncStrategy) checkStandbyHealth(ctx context.Context) error {
	if a.want.ActiveDown || a.want.Replica.Want.Presence != cairn.Present {
		return nil
	}
	if _, pulled := a.results.done[stepKey{OpPull, ""}]; !pulled || a.follower.sourceErr != nil {
		return a.follower.sourceErr
	}
	a.mu.Lock()
	state := a.syncStates[a.id]
	a.mu.Unlock()
	limit := max(stallIntervals*a.want.Interval, minStall) * time.Duration(a.cfg.Patience)
	if !state.AsOf.IsZero() && a.cfg.Now().Sub(state.AsOf) > limit {
		return fmt.Errorf("the standby is more than %s behind the active replica", limit)
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	states := []SyncState{state}
	if a.flagStandbysShortOfSpace(ctx, states); states[0].Obstacle != "" {
		return errors.New("the standby could not take over: it " + states[0].Obstacle)
	}
	return nil
}
