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

// observeReplication reports whether this pass has advanced replication. The error of the pass
// cannot serve for that: a failed sync point is retried only in the next interval, so the passes in
// between succeed, and a failure of the sender is no error of the standby's pass.
func (p *pass) observeReplication(ctx context.Context) {
	if p.cfg.ObserveReplication == nil {
		return
	}
	switch {
	case p.want.Replica.Role == cairn.RoleStandby:
		p.cfg.ObserveReplication(p.id, p.standbyStall(ctx))
	case len(p.want.Standbys) == 0:
		p.cfg.ObserveReplication(p.id, nil)
	case p.due && p.looked == nil:
		p.cfg.ObserveReplication(p.id, p.failed[stepKey{OpSync, ""}])
	}
}

// standbyStall returns why a standby does not follow the active replica or could not replace it.
func (p *pass) standbyStall(ctx context.Context) error {
	if p.want.ActiveDown || p.want.Replica.Want.Presence != cairn.Present {
		return nil
	}
	if _, pulled := p.done[stepKey{OpPull, ""}]; !pulled || p.source != nil {
		return p.source
	}
	p.mu.Lock()
	state := p.syncs[p.id]
	p.mu.Unlock()
	limit := max(stallIntervals*p.want.Interval, minStall) * time.Duration(p.cfg.Patience)
	if !state.AsOf.IsZero() && p.cfg.Now().Sub(state.AsOf) > limit {
		return fmt.Errorf("the standby is more than %s behind the active replica", limit)
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.StepTimeout)
	defer cancel()
	states := []SyncState{state}
	if p.addObstacles(ctx, states); states[0].Obstacle != "" {
		return errors.New("the standby could not take over: it " + states[0].Obstacle)
	}
	return nil
}
