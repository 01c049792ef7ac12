package server

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// unreachableActiveReplica returns a replicated share's active replica if its node is down or its
// pool is missing or has failed. Otherwise it returns nil.
func unreachableActiveReplica(v *fsm.View, s *cairn.Share) *cairn.Replica {
	active := v.Replica(s.Active)
	if active == nil || s.Status != cairn.StatusAvailable {
		return nil
	}
	node, pool := v.Node(active.Node), v.Pool(active.Pool)
	if down := node != nil && node.State == cairn.NodeDown; !down && (pool == nil || pool.Fault.Healthy()) {
		return nil
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.ID != active.ID {
			return active
		}
	}
	return nil
}

// explainFailover explains why a share is waiting for a failover. It adds lines about the policy,
// the candidate standbys and their lag, and the command and data loss of a forced failover. It
// returns a short reason for the summary line, or "" if the share is not waiting.
func (q *explainer) explainFailover(f *facts, s *cairn.Share) string {
	active, shareType := unreachableActiveReplica(q.view, s), q.view.Type(s.Type)
	if active == nil || shareType == nil {
		return ""
	}
	reason := q.failoverWait
	switch {
	case shareType.Failover != cairn.FailoverAuto:
		f.addLine("policy", "type %s leaves failover to an operator", shareType.Name)
		reason = "its type requires a manual failover"
	case shareType.Replication == cairn.ReplicationSync:
		f.addLine("policy", "with type %s a replica that has every flushed write takes over", shareType.Name)
	case shareType.MaxRPO > 0:
		f.addLine("policy", "with type %s the most up-to-date in_sync replica takes over, unless more than %s of writes would be lost", shareType.Name, time.Duration(shareType.MaxRPO))
	default:
		f.addLine("policy", "with type %s the most up-to-date in_sync replica takes over", shareType.Name)
	}
	if q.failoverWait != "" && shareType.Failover == cairn.FailoverAuto {
		f.addLine("failover", "%s", q.failoverWait)
	}
	forceTarget, ready := "", false
	for _, c := range (policy.Roles{View: q.view, Now: q.now}).Rank(policy.Candidates(q.view, s)) {
		r := c.Row
		text, canForce := q.describeFailoverCandidate(r, active)
		f.addLine("candidate", "%s", text)
		isCompleteMirror := q.view.MirrorSet(s.ID).CanTakeOver(r.ID)
		if canForce && (forceTarget == "" || isCompleteMirror && !ready) {
			forceTarget = nodeName(q.view, r.Node)
		}
		ready = ready || canForce && (r.State == cairn.ReplicaInSync || isCompleteMirror)
	}
	if forceTarget == "" {
		f.addLine("operator", "no replica can take over, even with --force; bring back %s, or the node of another replica", describeOutage(q.view, active))
	} else {
		f.addLine("operator", "to force a failover: `cairn %s promote %s --project %s --to %s --force`; %s keeps the writes that the new replica lacks: `cairn replica list %s --project %s --diverged`",
			s.Ref().Kind, s.Name, s.Project, forceTarget, describeOutage(q.view, active), qualifiedShareName(s), s.Project)
	}
	switch {
	case reason != "":
		return reason
	case !ready:
		return "no replica is in_sync on a node that is up"
	}
	return "the leader has not decided yet"
}

// describeOutage names the component that makes a replica unreachable: its node, or its pool's
// disk.
func describeOutage(v *fsm.View, r *cairn.Replica) string {
	if node := v.Node(r.Node); node != nil && node.State != cairn.NodeDown {
		return "the disk of pool " + poolName(v, r.Pool)
	}
	return "node " + nodeName(v, r.Node)
}

// describeFailoverCandidate describes a standby's lag or what prevents its promotion. It also
// reports whether a forced failover to the standby is possible.
func (q *explainer) describeFailoverCandidate(r, active *cairn.Replica) (text string, canForce bool) {
	name := nodeName(q.view, r.Node)
	node, state := q.view.Node(r.Node), q.sync[r.ID]
	switch {
	case node == nil || node.State != cairn.NodeUp:
		return fmt.Sprintf("the replica on node %s cannot take over: the node is not up", name), false
	case r.Have.Presence != cairn.Present || r.Want.Presence != cairn.Present:
		return fmt.Sprintf("the replica on node %s cannot take over: it is incomplete or being removed", name), false
	case r.Have.Fault.Code == cairn.FaultMissing, r.Have.Fault.Code == cairn.FaultPool:
		return fmt.Sprintf("the replica on node %s cannot take over: %s", name, r.Have.Fault.Message), false
	case !r.Corrupt.Healthy():
		return fmt.Sprintf("the replica on node %s %s", name, r.Corrupt.Message), true
	case promotionBlocker(q.view, r, state) != "":
		return fmt.Sprintf("the replica on node %s %s", name, promotionBlocker(q.view, r, state)), true
	case isMirror(q.view, r):
		return q.describeMirrorCandidate(r), true
	case state == nil || state.Lag < 0:
		return fmt.Sprintf("the replica on node %s is %s, and the node does not report its lag", name, r.DisplayState()), true
	}
	lacks := "no known writes"
	if left := state.Lag - q.nodeDowntime(active.Node); left > 0 {
		lacks = fmt.Sprintf("up to %s of writes", left.Round(time.Second))
	}
	return fmt.Sprintf("the replica on node %s is %s and lacks %s", name, r.DisplayState(), lacks), true
}

// nodeDowntime returns the minimum time for which a node has been down, or 0 if it is up or that is
// unknown.
func (q *explainer) nodeDowntime(id cairn.NodeID) time.Duration {
	if at := q.lastDownAt(id); at != 0 && q.view.Node(id).State == cairn.NodeDown {
		return max(0, q.now.Sub(time.Unix(0, at)))
	}
	return 0
}
