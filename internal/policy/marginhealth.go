package policy

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// MarginCondition returns a condition if a synchronous volume has one copy although it should have
// more, or needs all the replicas that it should have. It depends only on the current state.
func MarginCondition(view *fsm.View, s *cairn.Share) (cairn.Condition, bool) {
	set := view.MirrorSet(s.ID)
	// A volume that is not served has no new writes, and other conditions say why.
	if set == nil || !set.HasEnoughCopies() || s.Deleted() || s.Status != cairn.StatusAvailable || view.RunningRevert(s.ID) != nil {
		return cairn.Condition{}, false
	}
	active, m := view.Replica(s.Active), MarginOf(view, s)
	if view.IsLost(active) || m.Now < 0 {
		return cairn.Condition{}, false
	}
	c := cairn.Condition{Resource: s.Ref(), Project: s.Project, Health: cairn.HealthAtRisk, Since: s.ReducedAt}
	desired, needed := DesiredCopies(view, s), int(max(set.MinCopies, set.TargetCopies))
	switch {
	case m.Copies == 1 && (desired > 1 || promisesMirror(view, s)):
		c.Reason, c.Since = cairn.ReasonSingleCopy, max(c.Since, lastLossOfCopy(view, s))
		c.Message = fmt.Sprintf("new writes have no other copy: a failure of node %s stops its %s, and the loss of its disk loses these writes",
			view.Node(active.Node).Name, s.ClientNoun())
	case needed > 1 && desired <= needed:
		c.Reason, c.Message = cairn.ReasonNoSpareReplica, DescribeNoSpare(needed, s.ClientNoun())
	default:
		return cairn.Condition{}, false
	}
	return c, true
}

// MayLackMargin reports whether MarginCondition can apply to a volume none of whose members is lost.
// It reads no other row.
func MayLackMargin(set *cairn.MirrorSet) bool {
	return int64(len(set.Members)) <= max(set.MinCopies, set.TargetCopies)
}

// DesiredCopies returns the number of replicas that a share should have, without the asynchronous
// standbys of a synchronous volume.
func DesiredCopies(view *fsm.View, s *cairn.Share) int {
	m := MarginOf(view, s)
	return m.Desired + m.Copies - m.Now
}

// DescribeNoSpare says what one failure does to a volume that has no more replicas than min_copies.
func DescribeNoSpare(minCopies int, clients string) string {
	return fmt.Sprintf("with %s=%d and no replica to spare, its %s wait whenever one of its nodes is down", cairn.SpecMinCopies, minCopies, clients)
}

// promisesMirror reports whether the share's type fails over, in a cluster that has another node.
func promisesMirror(view *fsm.View, s *cairn.Share) bool {
	if view.Type(s.Type).Failover != cairn.FailoverAuto {
		return false
	}
	own := view.Replica(s.Active).Node
	for n := range view.Nodes() {
		if n.ID != own {
			return true
		}
	}
	return false
}

// lastLossOfCopy returns when the share last lost a mirror, or 0 if that is unknown.
func lastLossOfCopy(view *fsm.View, s *cairn.Share) (at int64) {
	for r := range view.ReplicasOf(s.ID) {
		if r.State == cairn.ReplicaOutOfSync && !r.IsAsync {
			at = max(at, r.OutOfSyncAt)
		}
	}
	if at == 0 {
		return s.LacksReplicasSince
	}
	return at
}
