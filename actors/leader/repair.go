package leader

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

const causeNoRoom = "no pool fits the replica"

// sharesToRepair observes the outages, and returns the shares that may need a repair.
func (l *limiter) sharesToRepair(view *fsm.View) []*cairn.Share {
	l.observed = l.outages.observe(view, l.failover.DownSince)
	return policy.SharesToRepair(view, l.observed)
}

// addOutageTelemetry adds what sharesToRepair has observed.
func (l *limiter) addOutageTelemetry(t *share.Telemetry) {
	o := l.observed
	t.Nodes, t.DownFor, t.LostFor, t.FullFor, t.FailingFor = o.Nodes, o.DownFor, o.LostFor, o.FullFor, o.FailingFor
}

// countCopy takes a slot for the copy to a standby, unless a fault has stopped it. It would otherwise
// keep other shares from being repaired for as long as the fault lasts.
func (l *limiter) countCopy(view *fsm.View, to *cairn.Replica) {
	s := view.Share(to.Share)
	if !s.Deleted() && !view.IsLost(to) && to.Have.Fault.Healthy() && !view.IsLost(view.Replica(s.Active)) {
		l.moves++
		l.countIncoming(view, s, to.Pool)
	}
}

// countIncoming records the size and urgency of a copy.
func (l *limiter) countIncoming(view *fsm.View, s *cairn.Share, to cairn.PoolID) {
	l.incoming[to] += s.Size
	isUrgent := policy.HasWaitingClients(view, s)
	if isUrgent {
		l.urgentMoves++
	}
	if s.Size >= largeShare {
		if l.largeMoves++; isUrgent {
			l.largeUrgentMoves++
		}
	}
}

// hasCopySlot reports whether the limits allow another copy of the share.
func (l *limiter) hasCopySlot(view *fsm.View, s *cairn.Share) bool {
	moves, urgentMoves := l.moves, l.urgentMoves
	if s.Size < largeShare {
		moves, urgentMoves = moves-l.largeMoves, urgentMoves-l.largeUrgentMoves
	}
	return moves < maxMoves || urgentMoves < maxUrgentMoves && policy.HasWaitingClients(view, s)
}

// placeRepair chooses the pool for a new standby, which replaces lost unless that is nil. Otherwise
// it returns why the share has to wait.
func (l *limiter) placeRepair(ctx context.Context, view *fsm.View, s *cairn.Share, lost *cairn.Replica, step share.Step) (cairn.PoolID, handover.Reason) {
	// Thousands of shares can wait for days, so they are not placed in every round.
	noRoom := handover.NewWaitReason(step.Trigger, causeNoRoom, "")
	if old := l.reasons.Get(s.ID); old.Cause == noRoom.Cause && !l.isRetryRound && !l.havePoolsChanged {
		return "", old
	}
	if slices.ContainsFunc(view.SharesApartFrom(s), func(other *cairn.Share) bool { return l.placed[other.ID] }) {
		return "", handover.NewWaitReason(step.Trigger, "", "a share or volume that it must avoid is being placed")
	}
	if view.HasSiblings(s) && slices.ContainsFunc(slices.Collect(view.LiveSharesOfServer(view.ShareServer(s.Server))), func(other *cairn.Share) bool { return l.placed[other.ID] }) {
		return "", handover.NewWaitReason(step.Trigger, "", "another share of its server is being placed")
	}
	// The view lacks the replicas of this round, and an ancestor's may have postponed the source.
	for snap := view.Snapshot(s.Source); snap != nil; snap = view.Snapshot(view.Share(snap.Share).Source) {
		if l.placed[snap.Share] {
			return "", handover.NewWaitReason(step.Trigger, "", "the source of this clone is being placed")
		}
	}
	planner := l.planner()
	planner.Failing = slices.Collect(maps.Keys(l.observed.FailingFor))
	planner.Free = func(id cairn.PoolID) int64 {
		if free := l.freeBytes(id); free >= 0 {
			if step.Action == share.LeaveFullPool { // The replica would otherwise move back and forth.
				free -= view.Pool(id).Total / 100 * (100 - policy.FullPercent)
			}
			return max(free-l.incoming[id], 0)
		}
		return -1
	}
	// Measuring takes a call to the share's node, so check first that any pool could fit.
	pool, err := planner.PlaceRepair(view, s, lost, 0)
	if err == nil {
		pool, err = planner.PlaceRepair(view, s, lost, l.bytesToCopy(ctx, view, s))
	}
	if err != nil {
		return "", handover.NewWaitReason(step.Trigger, causeNoRoom, err.Error())
	}
	return pool, handover.Reason{}
}

// bytesToCopy returns the space that the share uses with its snapshots, or its size if that is
// unknown.
func (l *limiter) bytesToCopy(ctx context.Context, view *fsm.View, s *cairn.Share) int64 {
	if l.Used == nil {
		return s.Size
	}
	ctx, cancel := context.WithTimeout(ctx, l.Timing.Call)
	defer cancel()
	used, err := l.Used(ctx, view, []*cairn.Replica{view.Replica(s.Active)})
	if bytes, isKnown := used[s.Active]; err == nil && isKnown {
		return bytes
	}
	return s.Size
}

// endExpiredMaintenance ends the maintenance windows whose time has passed.
func (l *limiter) endExpiredMaintenance(ctx context.Context, view *fsm.View) {
	for node := range view.Nodes() {
		if node.MaintenanceUntil == 0 || node.MaintenanceUntil > time.Now().UnixNano() {
			continue
		}
		// A rejection means that the window has changed.
		if _, err := l.propose(ctx, &fsm.SetMaintenance{Node: node.ID, Expired: node.MaintenanceUntil}); err != nil {
			return
		}
	}
}
