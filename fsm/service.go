package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Nodes check whether they could serve the shares of which they have a replica, and report problems
// as failures of LoopServe, LoopLink and LoopPort. These are observations, which no command reads.

// ServiceChecks returns the loops that check whether a node could serve the share. In a share
// network only the link is checked, because the share server has faults of its own.
func (v *View) ServiceChecks(s *cairn.Share) (ids []cairn.LoopID) {
	if s.Network != "" {
		if physical := v.PhysicalNetworkOf(s); physical != "" {
			ids = append(ids, cairn.LoopID{Loop: cairn.LoopLink, Instance: "network " + physical})
		}
		return ids
	}
	if s.Protocol.Traits().HasServiceAddresses() {
		ids = append(ids, cairn.LoopID{Loop: cairn.LoopServe, Instance: string(s.Protocol)})
	}
	if address := v.ServiceAddress(s.ID); address.IsValid() {
		ids = append(ids, cairn.LoopID{Loop: cairn.LoopLink, Instance: string(s.Protocol) + " " + address.Masked().String()})
	}
	// The port comes last, because it is the weakest evidence.
	return append(ids, cairn.LoopID{Loop: cairn.LoopPort, Instance: string(s.Protocol)})
}

// PhysicalNetworkOf returns the physical network of the share's server, or "" if it has no server.
func (v *View) PhysicalNetworkOf(s *cairn.Share) string {
	if server := v.serverOf(s); server != nil {
		return v.SubnetOf(server).Segment.Physical
	}
	return ""
}

// ServiceFailure returns why clients could not use the replica if it were active, according to its
// node. It returns nil if the node has reported no such problem.
func (v *View) ServiceFailure(r *cairn.Replica) *cairn.LoopFailure {
	node := v.Node(r.Node)
	isCutOff := node != nil && node.Paths.IsCutOff
	if !isCutOff && firstRow(v.LoopFailuresOn(r.Node)) == nil {
		return nil
	}
	for _, id := range v.ServiceChecks(v.Share(r.Share)) {
		if f := v.LoopFailure(r.Node, id); f != nil {
			return f
		}
		// The loss of the first network is no stronger evidence, because clients may use a third.
		if isCutOff && id.Loop == cairn.LoopPort {
			return &cairn.LoopFailure{Node: r.Node, ID: id, Owner: string(r.Node), Since: node.Paths.Since, Message: "it has lost the first network"}
		}
	}
	return nil
}

// serviceConditions returns a condition if the node of the active replica cannot serve the share.
func (v *View) serviceConditions(s *cairn.Share) []cairn.Condition {
	active := v.Replica(s.Active)
	if active == nil || !s.Fault.Healthy() {
		return nil
	}
	f := v.ServiceFailure(active)
	if f == nil {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthUnavailable, Reason: f.ID.Loop.Reason(), Since: f.Since,
		Message: fmt.Sprintf("node %s cannot serve it: %s", v.Node(f.Node).Name, f.Message),
	}}
}

// ReplicasThatCannotServe returns the replicas that have a ServiceFailure. It costs nothing while no
// node reports one.
func (v *View) ReplicasThatCannotServe() (all []*cairn.Replica) {
	var nodes []cairn.NodeID
	for f := range scanRows(v.failures, "") {
		if f.ID.Loop.ChecksService() {
			nodes = append(nodes, f.Node)
		}
	}
	for node := range v.Nodes() {
		if node.Paths.IsCutOff {
			nodes = append(nodes, node.ID)
		}
	}
	slices.Sort(nodes)
	for _, id := range slices.Compact(nodes) {
		for r := range v.ReplicasOn(id) {
			if v.ServiceFailure(r) != nil {
				all = append(all, r)
			}
		}
	}
	return all
}
