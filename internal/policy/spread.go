package policy

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// When many shares leave a node, each goes to the least loaded of its equally good standbys. The
// members of a group follow each other instead.

// CountRoles returns the number of active replicas of each node. It reads no replica.
func CountRoles(v *fsm.View) map[cairn.NodeID]int {
	load := make(map[cairn.NodeID]int)
	for node := range v.Nodes() {
		load[node.ID] = v.CountOn(node.ID, cairn.RoleActive)
	}
	return load
}

// compareNodes prefers the node of the share's group, and then the lower load.
func (p Roles) compareNodes(a, b, groupNode cairn.NodeID) int {
	switch {
	case a == b:
		return 0
	case a == groupNode:
		return -1
	case b == groupNode:
		return 1
	}
	return cmp.Compare(p.Load[a], p.Load[b])
}

// groupNode returns another node that serves a member of the share's group or is about to, or "".
func (p Roles) groupNode(share *cairn.Share) cairn.NodeID {
	if node, isKnown := p.GroupNodes[share.Group]; isKnown || share.Group == "" {
		return node
	}
	from := p.View.Replica(share.Active).Node
	for member := range p.View.Members(share.Group) {
		r := p.View.Replica(member.Active)
		if task := p.View.RunningPromotion(member.ID); task != nil {
			r = cmp.Or(p.View.Replica(task.Replica), r)
		}
		if r.Node != from && p.View.Node(r.Node).State == cairn.NodeUp {
			return r.Node
		}
	}
	return ""
}

// forOutages returns a copy of p with its own Load and GroupNodes. It reads each group only once.
func (p Roles) forOutages(outages []Outage) Roles {
	p.Load, p.GroupNodes = CountRoles(p.View), make(map[cairn.GroupID]cairn.NodeID)
	for _, o := range outages {
		p.GroupNodes[o.Share.Group] = p.groupNode(o.Share)
	}
	return p
}

// assign records that the share goes to the node.
func (p Roles) assign(share *cairn.Share, node cairn.NodeID) {
	p.Load[node]++
	if share.Group != "" {
		p.GroupNodes[share.Group] = node
	}
}

// spreadingOrder returns the indexes of the outages that have a safe standby. Those with the least
// choice come first, so that the others can even out the load: the shares of share servers, shares
// with a single best standby, and then one group after the other.
func (p Roles) spreadingOrder(outages []Outage, safe [][]Candidate) (order []int) {
	freedom := make([]int, len(outages))
	for i, o := range outages {
		switch {
		case len(safe[i]) == 0:
			continue
		case o.Share.Server != "":
			freedom[i] = 0
		case len(safe[i]) == 1 || p.historyOf(o.Share).compareMerit(safe[i][0], safe[i][1]) != 0:
			freedom[i] = 1
		case o.Share.Group != "":
			freedom[i] = 2
		default:
			freedom[i] = 3
		}
		order = append(order, i)
	}
	slices.SortFunc(order, func(i, j int) int {
		return cmp.Or(freedom[i]-freedom[j], cmp.Compare(outages[i].Share.Group, outages[j].Share.Group), i-j)
	})
	return order
}
