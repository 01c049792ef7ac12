package policy

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Outages is what the leader has observed during its term.
type Outages struct {
	// Nodes is the number of nodes in the cluster, and DownFor has those that are down.
	Nodes   int
	DownFor map[cairn.NodeID]time.Duration
	// LostFor has the standbys that are lost, for any reason.
	LostFor map[cairn.ReplicaID]time.Duration
	// FullFor has the shares for which FindFullReplica returns a replica.
	FullFor map[cairn.ShareID]time.Duration
	// FailingFor has the pools that have failed RepeatedFailures times, also with their node, without
	// working for StableTime in between. It is the time from the first failure to the end of the last.
	FailingFor map[cairn.PoolID]time.Duration
}

// RepeatedFailures is the number of failures from which a pool is not expected to stay up.
const RepeatedFailures = 3

// FullPercent is the usage level from which a pool may keep a synchronous volume from writing.
const FullPercent = 95

// IsPoolFull reports whether the replicas in a pool may be unable to grow.
func IsPoolFull(pool *cairn.Pool) bool {
	return pool.Filled >= FullPercent && !slices.Contains(pool.Capabilities, cairn.CapThick)
}

// FindFullReplica returns the replica to move if a synchronous volume waits for space, or nil. Its
// writes are held back, so that replica stays in sync and never counts as lost.
func FindFullReplica(view *fsm.View, s *cairn.Share) (full *cairn.Replica) {
	set := view.MirrorSet(s.ID)
	if set == nil || len(set.Members) < 2 || !view.Replica(s.Active).Have.LacksSpace {
		return nil
	}
	for _, id := range set.Members {
		switch r := view.Replica(id); {
		case !IsPoolFull(view.Pool(r.Pool)) || view.MustRetain(s, r):
		case id != s.Active:
			return r
		case view.Type(s.Type).Failover == cairn.FailoverAuto && CanClientsFollow(view, s):
			full = r // The primary comes last, because its clients have to reconnect.
		}
	}
	return full
}

// MustRetire reports whether a replica must move because its pool or node is being retired. A drain
// first takes the active role off the node.
func MustRetire(view *fsm.View, r *cairn.Replica) bool {
	node := view.Node(r.Node)
	return r.Want.Presence == cairn.Present && !r.Want.IsConversionTarget && (node.IsRetiring || view.Pool(r.Pool).IsRetiring) &&
		(r.Role == cairn.RoleStandby || !node.Draining)
}

// rebuildAfter returns the setting of the share's type, or 0 if it is off.
func rebuildAfter(view *fsm.View, s *cairn.Share) time.Duration {
	return view.RebuildAfter(view.Type(s.Type))
}

// rebuildDelay returns how long a standby may be lost, or 0 for ever. Clients that wait for it get a
// new one once they have waited as long as the copy may take, which at most doubles their wait.
func rebuildDelay(view *fsm.View, s *cairn.Share, r *cairn.Replica) time.Duration {
	after := rebuildAfter(view, s)
	if after == 0 || r.IsAsync || view.MirrorSet(s.ID) == nil || MarginOf(view, s).Expected >= 0 {
		return after
	}
	return min(after, copyPatience(s))
}

// copyPatience returns how long waiting for a replica is cheaper than another copy.
func copyPatience(s *cairn.Share) time.Duration {
	return min(RebootTime, BriefOutage+time.Duration(s.Size>>30)*CopyTimePerGiB)
}

// holdsUpEvacuation reports whether a replica is the lost target of a move that empties a node or pool.
// That does not wait for rebuild_after, because an operator does.
func (o Outages) holdsUpEvacuation(view *fsm.View, s *cairn.Share, r *cairn.Replica) bool {
	move := view.Move(s.ID)
	if !move.Running() || move.To != r.ID || o.lostFor(r) < copyPatience(s) {
		return false
	}
	from := view.Replica(move.From)
	return from != nil && (MustRetire(view, from) || from.ID == s.Active && view.Node(from.Node).Draining)
}

// mustForget reports whether a failed pool that is being retired cannot delete a replaced standby.
func mustForget(view *fsm.View, r *cairn.Replica) bool {
	pool := view.Pool(r.Pool)
	return r.Role == cairn.RoleStandby && fsm.HasFailedDeletion(r) && !pool.Fault.Healthy() && (pool.IsRetiring || view.Node(r.Node).IsRetiring) &&
		!MustBeOverwritten(view, r)
}

// MustBeOverwritten reports whether a replica's type promises that no data outlives it. Only an
// operator may give that up.
func MustBeOverwritten(view *fsm.View, r *cairn.Replica) bool {
	return view.TypeOf(view.Share(r.Share), r).Specs[cairn.SpecClear] == cairn.ClearZero
}

func (o Outages) lostFor(r *cairn.Replica) time.Duration {
	return max(o.DownFor[r.Node], o.LostFor[r.ID])
}

// isOverdue reports whether a standby is lost, and no longer expected back.
func (o Outages) isOverdue(view *fsm.View, s *cairn.Share, r *cairn.Replica) bool {
	if r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present {
		return false
	}
	if MustRetire(view, r) && view.IsLost(r) {
		return true
	}
	return o.lostFor(r) > 0 && rebuildAfter(view, s) > 0 && o.lostFor(r) >= rebuildDelay(view, s, r)
}

// keepsFailing reports whether a standby would be overdue if its brief returns did not count.
func (o Outages) keepsFailing(view *fsm.View, s *cairn.Share, r *cairn.Replica) bool {
	failingFor, isFailing := o.FailingFor[r.Pool]
	if !isFailing || r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present {
		return false
	}
	after := rebuildAfter(view, s)
	return after > 0 && failingFor >= after
}

// isUnfitForLong reports whether a failed check has made a standby unfit for rebuild_after.
func isUnfitForLong(view *fsm.View, s *cairn.Share, r *cairn.Replica, now time.Time) bool {
	failure, after := view.ServiceFailure(r), rebuildAfter(view, s)
	return failure != nil && after > 0 && now.Sub(time.Unix(0, failure.Since)) >= after && isUnfitStandby(view, r)
}

func isUnfitStandby(view *fsm.View, r *cairn.Replica) bool {
	return r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && !r.IsAsync && NewCandidate(view, r).Grade() == fitness.Unfit
}

// overdueFullReplica is FindFullReplica for a volume that has waited for rebuild_after.
func (o Outages) overdueFullReplica(view *fsm.View, s *cairn.Share) *cairn.Replica {
	if after := rebuildAfter(view, s); after == 0 || o.FullFor[s.ID] < after {
		return nil
	}
	return FindFullReplica(view, s)
}

// SharesToRepair returns the shares for which PlanRepair may have a repair or a reason to wait, the
// most endangered first. Healthy shares cost nothing.
func SharesToRepair(view *fsm.View, o Outages) []*cairn.Share {
	shares, lost := view.SharesToRepair()
	shares = slices.Concat(shares, view.SharesWithDamagedReplica(), view.SharesBeingRebuilt())
	for _, r := range lost {
		if s := view.Share(r.Share); o.isOverdue(view, s, r) || o.holdsUpEvacuation(view, s, r) || view.MirrorSet(s.ID) != nil && MarginOf(view, s).Expected < 0 {
			shares = append(shares, s)
		}
	}
	for _, r := range view.ReplicasThatCannotServe() {
		if isUnfitStandby(view, r) {
			shares = append(shares, view.Share(r.Share))
		}
	}
	for pool := range view.Pools() {
		if _, isFailing := o.FailingFor[pool.ID]; !isFailing && !IsPoolFull(pool) && !pool.IsRetiring && !view.Node(pool.Node).IsRetiring {
			continue
		}
		for r := range view.ReplicasIn(pool.ID) {
			if s := view.Share(r.Share); !s.Deleted() && (MustRetire(view, r) || mustForget(view, r) || o.keepsFailing(view, s, r) || o.overdueFullReplica(view, s) != nil) {
				shares = append(shares, s)
			}
		}
	}
	return orderByDanger(view, shares)
}

// orderByDanger also omits duplicates, and the shares that cannot get a replica now.
func orderByDanger(view *fsm.View, shares []*cairn.Share) (ordered []*cairn.Share) {
	margins, ancestors := make(map[cairn.ShareID]Margin), make(map[cairn.ShareID]int)
	for _, s := range shares {
		if _, isKnown := margins[s.ID]; isKnown || s.Deleted() || s.Status != cairn.StatusAvailable && !view.TaskNeedsMirror(s) {
			continue
		}
		margins[s.ID], ordered = MarginOf(view, s), append(ordered, s)
		// A clone comes after its source, whose new replica it can then clone.
		for snap := view.Snapshot(s.Source); snap != nil; snap = view.Snapshot(view.Share(snap.Share).Source) {
			ancestors[s.ID]++
		}
	}
	slices.SortStableFunc(ordered, func(a, b *cairn.Share) int {
		return cmp.Or(margins[a.ID].Compare(margins[b.ID]), ancestors[a.ID]-ancestors[b.ID])
	})
	return ordered
}

// describeLoss returns the trigger for the rebuild of a standby.
func describeLoss(view *fsm.View, r *cairn.Replica) string {
	switch node := view.Node(r.Node); {
	case node.State == cairn.NodeDown:
		return "node " + node.Name + ", which has a replica, is down"
	case !view.Pool(r.Pool).Fault.Healthy():
		return describePool(view, r, "has failed")
	case view.IsOutOfSpace(r):
		return describePool(view, r, "is full")
	case view.IsTooSlow(r):
		return describePool(view, r, "is too slow")
	case view.IsCutOff(r):
		return "node " + node.Name + ", which has a replica, cannot reach the active one"
	}
	return "its replica in pool " + poolNameOf(view, r) + " is broken"
}

func describePool(view *fsm.View, r *cairn.Replica, state string) string {
	return "pool " + poolNameOf(view, r) + ", which has a replica, " + state
}

func poolNameOf(view *fsm.View, r *cairn.Replica) string {
	return view.Node(r.Node).Name + "/" + view.Pool(r.Pool).Name
}
