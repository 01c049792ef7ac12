package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// These functions implement Operation.waitsFor. Their results are never stored.

// nameNodesOf names the nodes of the replicas, and says which are down.
func (v *View) nameNodesOf(replicas ...*cairn.Replica) string {
	var names []string
	for _, r := range replicas {
		if r != nil {
			names = append(names, v.nameNode(r.Node))
		}
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), ", ")
}

func (v *View) nameNode(id cairn.NodeID) string {
	node := v.Node(id)
	if node.State == cairn.NodeDown {
		return "node " + node.Name + " (down)"
	}
	return "node " + node.Name
}

func (v *View) waitsForActiveReplica(t *cairn.Task) string {
	if s := v.Share(t.Share); s != nil {
		return v.nameNodesOf(v.Replica(s.Active))
	}
	return ""
}

// waitsForReplicas names the pending replicas, or the active one if no other is pending.
func (v *View) waitsForReplicas(t *cairn.Task, isPending func(*cairn.Replica) bool) string {
	pending := slices.DeleteFunc(slices.Collect(v.ReplicasOf(t.Share)), func(r *cairn.Replica) bool { return !isPending(r) })
	return cmp.Or(v.nameNodesOf(pending...), v.waitsForActiveReplica(t))
}

// waitsForServingReplicas names the active replica, and the mirrors without which it cannot serve.
func (v *View) waitsForServingReplicas(t *cairn.Task) string {
	if s := v.Share(t.Share); s != nil && s.Fault.Code == cairn.FaultNodeDown {
		return v.waitsForActiveReplica(t)
	}
	return v.waitsForReplicas(t, func(r *cairn.Replica) bool {
		return r.Role == cairn.RoleActive && !r.Settled() || v.lacksCopies(t.Share) && r.State == cairn.ReplicaOutOfSync
	})
}

// waitsForReceiver names the side of a copy that has a fault, or else both sides.
func (v *View) waitsForReceiver(t *cairn.Task) string {
	if s := v.Share(t.Share); s != nil && !s.Fault.Healthy() {
		return v.waitsForActiveReplica(t)
	}
	to := v.Replica(Receiver(t))
	if to != nil && to.Have.Fault.Healthy() && v.Node(to.Node).State != cairn.NodeDown {
		// An active replica that cannot create a sync point has no fault.
		return v.nameNodesOf(to, v.Replica(v.Share(to.Share).Active))
	}
	return v.nameNodesOf(to)
}

// nameOtherTask names a task that must end first, and what that one waits for.
func (v *View) nameOtherTask(t *cairn.Task) string {
	return "task " + string(t.ID) + " (" + string(t.Kind) + "), which waits for " + v.DescribeTask(t).WaitsFor
}
