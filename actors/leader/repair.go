package leader

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

const causeNoRoom = "no pool fits the replica"

// sharesToRepair returns the shares that lack a replica or have a lost, damaged or full one, the most
// endangered first. A share can appear twice. It also records since when each standby is lost.
func (l *limiter) sharesToRepair(view *fsm.View) []*cairn.Share {
	shares, lost := view.SharesToRepair()
	shares = append(shares, l.findFullShares(view)...)
	shares = append(shares, view.SharesWithDamagedReplica()...)
	before := l.lostSince
	l.lostSince = make(map[cairn.ReplicaID]time.Time, len(lost))
	for _, r := range lost {
		l.lostSince[r.ID] = cmp.Or(before[r.ID], time.Now())
		since := l.lostSince[r.ID]
		if view.Node(r.Node).State == cairn.NodeDown {
			since = slices.MinFunc([]time.Time{since, l.failover.DownSince(r.Node)}, time.Time.Compare)
		}
		s := view.Share(r.Share)
		if after := view.RebuildAfter(view.Type(s.Type)); after > 0 && time.Since(since) >= after {
			shares = append(shares, s)
		}
	}
	shares = slices.DeleteFunc(shares, func(s *cairn.Share) bool {
		return s.Deleted() || s.Status != cairn.StatusAvailable && !view.TaskNeedsMirror(s)
	})
	type danger struct{ spare, copies, ancestors int }
	dangers := make(map[cairn.ShareID]danger, len(shares))
	for _, s := range shares {
		dangers[s.ID] = danger{view.SpareCopies(s), view.CountWorkingCopies(s), countAncestors(view, s)}
	}
	slices.SortStableFunc(shares, func(a, b *cairn.Share) int {
		x, y := dangers[a.ID], dangers[b.ID]
		return cmp.Or(x.spare-y.spare, x.copies-y.copies, x.ancestors-y.ancestors)
	})
	return shares
}

// countAncestors orders a clone after its source, whose new replica it can then clone.
func countAncestors(view *fsm.View, s *cairn.Share) (n int) {
	for snap := view.Snapshot(s.Source); snap != nil; snap = view.Snapshot(view.Share(snap.Share).Source) {
		n++
	}
	return n
}

// findFullShares returns the shares that have waited for space for their type's rebuild_after.
func (l *limiter) findFullShares(view *fsm.View) (overdue []*cairn.Share) {
	before := l.fullSince
	l.fullSince = make(map[cairn.ShareID]time.Time)
	for pool := range view.Pools() {
		if !handover.IsPoolFull(pool) {
			continue
		}
		for r := range view.ReplicasIn(pool.ID) {
			s := view.Share(r.Share)
			if s.Deleted() || share.FindFullReplica(view, s) == nil {
				continue
			}
			l.fullSince[s.ID] = cmp.Or(before[s.ID], time.Now())
			if after := view.RebuildAfter(view.Type(s.Type)); after > 0 && time.Since(l.fullSince[s.ID]) >= after {
				overdue = append(overdue, s)
			}
		}
	}
	return overdue
}

// addOutageTelemetry adds how long nodes have been down, standbys lost, and shares full.
func (l *limiter) addOutageTelemetry(view *fsm.View, t *share.Telemetry) {
	t.DownFor, t.LostFor = make(map[cairn.NodeID]time.Duration), make(map[cairn.ReplicaID]time.Duration)
	for node := range view.Nodes() {
		if t.Nodes++; node.State == cairn.NodeDown {
			t.DownFor[node.ID] = time.Since(l.failover.DownSince(node.ID))
		}
	}
	for id, since := range l.lostSince {
		t.LostFor[id] = time.Since(since)
	}
	t.FullFor = make(map[cairn.ShareID]time.Duration)
	for id, since := range l.fullSince {
		t.FullFor[id] = time.Since(since)
	}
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
	isUrgent := hasWaitingClients(view, s)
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
	return moves < maxMoves || urgentMoves < maxUrgentMoves && hasWaitingClients(view, s)
}

func hasWaitingClients(view *fsm.View, s *cairn.Share) bool {
	return view.SpareCopies(s) < 0 || share.FindFullReplica(view, s) != nil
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
	// The view lacks the replicas of this round, and an ancestor's may have postponed the source.
	for snap := view.Snapshot(s.Source); snap != nil; snap = view.Snapshot(view.Share(snap.Share).Source) {
		if l.placed[snap.Share] {
			return "", handover.NewWaitReason(step.Trigger, "", "the source of this clone is being placed")
		}
	}
	planner := l.planner()
	planner.Free = func(id cairn.PoolID) int64 {
		if free := l.freeBytes(id); free >= 0 {
			if step.Action == share.LeaveFullPool { // The replica would otherwise move back and forth.
				free -= view.Pool(id).Total / 100 * (100 - handover.FullPercent)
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
