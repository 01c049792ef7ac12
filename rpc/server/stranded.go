package server

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// stranded returns the active replica of a share whose node is down, or whose pool is missing, and which has another replica, else nil.
func stranded(v *fsm.View, s *cairn.Share) *cairn.Replica {
	active := v.Replica(s.Active)
	if active == nil || s.Status != cairn.StatusAvailable {
		return nil
	}
	node, pool := v.Node(active.Node), v.Pool(active.Pool)
	if down := node != nil && node.State == cairn.NodeDown; !down && (pool == nil || pool.Fault.Code != cairn.FaultPool) {
		return nil
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.ID != active.ID {
			return active
		}
	}
	return nil
}

// failover explains a share that waits for another replica to take over: who could, by which policy, how far it is, and what an
// operator can do and would lose by it. It returns what the summary says; "" if the share does not wait.
func (q *question) failover(f *facts, s *cairn.Share) string {
	active, kind := stranded(q.view, s), q.view.Type(s.Type)
	if active == nil || kind == nil {
		return ""
	}
	reason := q.waits
	switch {
	case kind.Failover != cairn.FailoverAuto:
		f.add("policy", "type %s leaves failover to an operator", kind.Name)
		reason = "its type leaves that to an operator"
	case kind.MaxRPO > 0:
		f.add("policy", "with type %s the freshest replica that is in_sync takes over, unless more than %s of writes would be lost", kind.Name, time.Duration(kind.MaxRPO))
	default:
		f.add("policy", "with type %s the freshest replica that is in_sync takes over", kind.Name)
	}
	if q.waits != "" && kind.Failover == cairn.FailoverAuto {
		f.add("failover", "%s", q.waits)
	}
	able, ready := "", false
	for r := range q.view.ReplicasOf(s.ID) {
		if r.ID == active.ID {
			continue
		}
		text, complete := q.candidate(r, active)
		f.add("candidate", "%s", text)
		if complete && able == "" {
			able = nodeName(q.view, r.Node)
		}
		ready = ready || complete && r.State == cairn.ReplicaInSync
	}
	if able == "" {
		f.add("operator", "no replica can take over, even with --force; bring back %s, or the node of another replica", absent(q.view, active))
	} else {
		f.add("operator", "to force a failover: `cairn share promote %s --project %s --to %s --force`; node %s keeps the writes that the new replica lacks: `cairn replica list %s --project %s --diverged`",
			callName(s), s.Project, able, nodeName(q.view, active.Node), callName(s), s.Project)
	}
	switch {
	case reason != "":
		return reason
	case !ready:
		return "no replica is in_sync on a node that is up"
	}
	return "the leader has not decided yet"
}

// absent is what a replica cannot be reached for: its node, or the disk of its pool.
func absent(v *fsm.View, r *cairn.Replica) string {
	if node := v.Node(r.Node); node != nil && node.State != cairn.NodeDown {
		return "the disk of pool " + poolName(v, r.Pool)
	}
	return "node " + nodeName(v, r.Node)
}

// candidate says of a standby what stands in its way and how far it is, and whether it may take over by force.
func (q *question) candidate(r, active *cairn.Replica) (text string, complete bool) {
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
	case obstacle(q.view, r, state) != "":
		return fmt.Sprintf("the replica on node %s %s", name, obstacle(q.view, r, state)), true
	case state == nil || state.Lag < 0:
		return fmt.Sprintf("the replica on node %s is %s, and the node does not report its lag", name, r.State), true
	}
	lacks := "nothing, as far as is known"
	if left := state.Lag - q.downSince(active.Node); left > 0 {
		lacks = fmt.Sprintf("up to %s of writes", left.Round(time.Second))
	}
	return fmt.Sprintf("the replica on node %s is %s and lacks %s", name, r.State, lacks), true
}

// downSince is for how long a node has certainly been down, 0 if that is not known.
func (q *question) downSince(id cairn.NodeID) time.Duration {
	if at := q.downAt(id); at != 0 {
		return max(0, q.now.Sub(time.Unix(0, at)))
	}
	return 0
}
