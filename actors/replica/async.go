package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// async is the strategy of asynchronous replication: the active replica creates sync points, and
// standbys pull them. A share with one replica uses it too, with no standbys.
type async struct {
	*subject
	results    *results
	publisher  *publisher
	points     points
	activation activation
	cutter     cutter
	follower   follower
}

// asyncMemory is what async keeps from one attempt of a pass to the next.
type asyncMemory struct{ due, asked bool }

func newAsync(s *subject, r *results, exports *publisher, memory *asyncMemory) *async {
	p := points{s}
	a := &async{
		subject: s, results: r, publisher: exports, points: p, activation: activation{s, p, &memory.asked},
		cutter: cutter{subject: s, mutator: mutator{s}, points: p}, follower: follower{subject: s, points: p},
	}
	memory.due = memory.due || a.cutter.intervalOver()
	a.cutter.due = memory.due
	if s.want.Replica.Role != cairn.RoleStandby { // its progress as a standby is obsolete
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.syncs, s.id)
		delete(s.glances, s.id)
	}
	return a
}

func (a *async) observe(ctx context.Context, have *Have) error {
	switch sender, canSend := a.pool().(drivers.Sender); {
	case a.want.Replica.Role == cairn.RoleStandby:
		a.follower.observe(have)
	case a.want.Replica.Role == cairn.RoleActive && canSend && have.ready():
		if err := a.cutter.observe(ctx, sender, have, a.publisher.untold()); err != nil {
			return poolError("changes", err)
		}
	}
	return nil
}

func (a *async) decide(ctx context.Context) (decision, error) {
	if err := a.activation.giveWay(ctx); err != nil {
		return decision{}, err
	}
	if err := a.activation.lead(ctx); errors.Is(err, cairn.ErrNoSpace) {
		return decision{blocked: err}, nil
	} else if err != nil {
		return decision{}, err
	}
	steps, err := Plan(a.want, a.have)
	if errors.Is(err, cairn.ErrStale) {
		return decision{}, err
	}
	return decision{steps, err}, nil
}

func (a *async) perform(ctx context.Context, s Step) (handled bool, err error) {
	switch s.Op {
	case OpPull:
		return true, a.follower.pull(ctx)
	case OpSync:
		return true, a.cutter.cut(ctx)
	case OpPrune:
		return true, a.cutter.prune(ctx)
	case OpPrepare:
		return true, a.points.catchUp(ctx, s.Snapshot)
	case OpSeal:
		return false, a.points.keepStrayed(ctx)
	}
	return false, nil
}

func (a *async) report(have *cairn.ReplicaHave, failure error) {
	if a.reportProgress(have, failure); a.compared() {
		a.found(have)
	}
}

// reportProgress adds what the state machine has to know to promote. A standby that has merely followed is no news.
func (a *async) reportProgress(have *cairn.ReplicaHave, failure error) {
	row, h := a.want.Replica, a.have
	have.Sealed, have.Synced, have.InSync = "", row.Have.Synced, false
	if a.looked != nil || !h.ready() {
		have.Synced = ""
		if a.looked == nil && h.Object == nil && row.Role == cairn.RoleStandby {
			have.Kept, have.Diverged = row.Want.Keep.Snapshot, false
		}
		return
	}
	_, isServed := h.export("")
	still := !isServed && (h.Object.Sealed || !h.Seals) && failure == nil
	if keep := row.Want.Keep; keep != (cairn.Keep{}) && still {
		snap := h.snapshot(keep.Snapshot)
		if have.Diverged = snap != nil && snap.Ready; have.Diverged || !h.Ahead {
			have.Kept = keep.Snapshot
		}
	}
	newest := h.newestPoint()
	switch row.Role {
	case cairn.RoleActive:
		if row.Want.Sealed && still && h.Due && h.Behind == 0 {
			have.Sealed = newest
		}
	case cairn.RoleStandby:
		if row.Want.SyncTo != "" && newest != row.Have.Synced {
			have.Synced = newest
		}
		have.InSync = failure == nil && row.Corrupt.Healthy() && (a.follower.inSync || a.follower.source != nil && row.State == cairn.ReplicaInSync)
		if have.InSync && row.Want.Keep == (cairn.Keep{}) { // what was put aside before says nothing of what follows
			have.Kept, have.Diverged = "", false
		}
	}
}

// finish schedules an active replica for the end of its interval, and a standby equally often.
func (a *async) finish(ctx context.Context) (time.Duration, error) {
	switch err := a.measureTakeover(ctx); {
	case err != nil:
		return 0, fmt.Errorf("measure the space for a takeover: %w", err)
	case len(a.want.Standbys) > 0:
		return a.cutter.untilCut(), nil
	case a.want.Replica.Role == cairn.RoleStandby:
		return a.want.Interval, nil
	}
	return a.cfg.Recheck, nil
}
