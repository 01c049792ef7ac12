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
	// A failed attempt checks the device too, or an outdated obstacle would prevent a takeover.
	deviceErr := a.checkStandbyDevice(ctx)
	switch {
	case a.cfg.ObserveReplication == nil:
	case deviceErr != nil:
		a.cfg.ObserveReplication(a.id, fmt.Errorf("standby's device: %w", deviceErr))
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
	if limit, err := a.lagLimit(); !state.AsOf.IsZero() && a.cfg.Now().Sub(state.AsOf) > limit {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	states := []SyncState{state}
	if a.flagTakeoverObstacles(ctx, states); states[0].Obstacle != "" {
		return errors.New("the standby could not take over: it " + states[0].Obstacle)
	}
	return nil
}

// lagLimit returns the lag beyond which a standby is reported, and the error to report.
func (s *subject) lagLimit() (time.Duration, error) {
	limit := max(stallIntervals*s.want.Interval, minStall) * time.Duration(s.cfg.Patience)
	if rpo := s.want.maxRPO; rpo > 0 && rpo < limit {
		return rpo, fmt.Errorf("the standby is more than its max_rpo of %s behind the active replica, so it cannot take over", rpo)
	}
	return limit, fmt.Errorf("the standby is more than %s behind the active replica", limit)
}

// watchLag reports a standby that falls behind during a transfer, because its pass may last for hours.
// One that is out of sync has a condition already.
func (s *subject) watchLag() (stop func()) {
	if s.cfg.ObserveReplication == nil || s.want.Replica.State != cairn.ReplicaInSync {
		return func() {}
	}
	left, err := s.lagLimit()
	s.mu.Lock()
	if asOf := s.syncStates[s.id].AsOf; !asOf.IsZero() {
		left -= s.cfg.Now().Sub(asOf)
	}
	s.mu.Unlock()
	timer := time.AfterFunc(left, func() { s.cfg.ObserveReplication(s.id, err) })
	return func() { timer.Stop() }
}
