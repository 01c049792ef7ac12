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

// sharesToRepair returns the shares that lack a replica or have a lost one, the most endangered
// first. A share can appear twice. It also records since when each standby is lost.
func (l *limiter) sharesToRepair(view *fsm.View) []*cairn.Share {
	shares, lost := view.SharesToRepair()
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
	type danger struct{ spare, copies int }
	dangers := make(map[cairn.ShareID]danger, len(shares))
	for _, s := range shares {
		dangers[s.ID] = danger{view.SpareCopies(s), view.CountWorkingCopies(s)}
	}
	slices.SortStableFunc(shares, func(a, b *cairn.Share) int {
		return cmp.Or(dangers[a.ID].spare-dangers[b.ID].spare, dangers[a.ID].copies-dangers[b.ID].copies)
	})
	return shares
}

// addOutageTelemetry adds how long nodes have been down and standbys have been lost.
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
	if view.SpareCopies(s) < 0 {
		l.urgentMoves++
	}
}

// hasCopySlot reports whether the limits allow another copy of the share.
func (l *limiter) hasCopySlot(view *fsm.View, s *cairn.Share) bool {
	return l.moves < maxMoves || l.urgentMoves < maxUrgentMoves && view.SpareCopies(s) < 0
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
	planner := l.planner()
	planner.Free = func(id cairn.PoolID) int64 {
		if free := l.freeBytes(id); free >= 0 {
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
