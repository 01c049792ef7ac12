package fsm

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A multipath host has a connection to each of several nodes, and uses the one that serves its
// volume. Most hosts never add one, so their attachments record which portals they were given. A
// node reports a path that the host has omitted or lost as a failure of cairn.LoopPath.

// MultipathVersion is the command version from which nodes have portals.
const MultipathVersion = 11

const (
	// maxPortals limits the portals of a volume, unless it has more replicas.
	maxPortals = 8
	// maxRecordedPortals limits how many of them an attachment retains from repeated requests.
	maxRecordedPortals = 32
)

// PortalsOf returns the addresses that a volume's hosts should connect to: that of the active
// replica, those of the other replicas, and those of nodes that could get one. It omits nodes that
// are down, except the first, because a host tries a new path only once.
func (v *View) PortalsOf(s *cairn.Share) (portals []string) {
	for _, node := range v.portalNodes(s) {
		portals = append(portals, node.Portal)
	}
	return portals
}

func (v *View) portalNodes(s *cairn.Share) (nodes []*cairn.Node) {
	add := func(node *cairn.Node) {
		hasPortal := func(other *cairn.Node) bool { return other.Portal == node.Portal }
		if node.State == cairn.NodeUp && node.Portal != "" && !slices.ContainsFunc(nodes, hasPortal) && v.servesProtocol(node.ID, s.Protocol) {
			nodes = append(nodes, node)
		}
	}
	if active := v.Replica(s.Active); active != nil && v.Node(active.Node).Portal != "" {
		nodes = append(nodes, v.Node(active.Node))
	}
	for r := range v.ReplicasOf(s.ID) {
		add(v.Node(r.Node))
	}
	for node := range v.NodesByName() {
		if len(nodes) >= maxPortals {
			break
		}
		add(node)
	}
	return nodes
}

// ExpectedPaths returns the nodes to which the host of an attachment should be connected, including
// those of replicas that are down. An import or export has none, because it connects on demand.
func (v *View) ExpectedPaths(rule *cairn.AccessRule) (nodes []cairn.NodeID) {
	s := v.Share(rule.Share)
	if rule.State.Denied() || len(v.ImportsAndExportsOf(s)) > 0 {
		return nil
	}
	for _, node := range v.portalNodes(s) {
		nodes = append(nodes, node.ID)
	}
	for r := range v.ReplicasOf(s.ID) {
		if !slices.Contains(nodes, r.Node) {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// MultipathAttachments yields the attachments of all multipath hosts.
func (v *View) MultipathAttachments() iter.Seq[*cairn.AccessRule] {
	return scanIndex(v.rules, rulesByNQN, "")
}

func (v *View) servesProtocol(node cairn.NodeID, protocol cairn.Protocol) bool {
	for pool := range v.PoolsOf(node) {
		if slices.Contains(pool.Protocols, protocol) {
			return true
		}
	}
	return false
}

// AttachmentsOfMultipathHost returns the attachments of the host with the NQN, in order of their IDs.
func (v *View) AttachmentsOfMultipathHost(nqn string) []*cairn.AccessRule {
	return slices.DeleteFunc(slices.Collect(scanIndex(v.rules, rulesByNQN, ownerKey(nqn))), func(r *cairn.AccessRule) bool { return r.State.Denied() })
}

func nqnIndexKey(r *cairn.AccessRule) string {
	if r.Kind != cairn.AccessHost || r.Initiator == "" || cairn.CheckHostNQN(r.Initiator) != nil {
		return ""
	}
	return ownerKey(r.Initiator)
}

// HostWithoutPath returns an attached host that cannot reach the volume on that node, or "".
func (v *View) HostWithoutPath(id cairn.ShareID, node *cairn.Node) string {
	if node.Portal == "" { // This spares other clusters the search.
		return ""
	}
	for rule := range v.RulesOf(id, "") {
		wasNotGiven := len(rule.Portals) > 0 && !slices.Contains(rule.Portals, node.Portal)
		if !rule.State.Denied() && (wasNotGiven || v.LoopFailure(node.ID, cairn.LoopID{Loop: cairn.LoopPath, Instance: string(rule.ID)}) != nil) {
			return rule.Who
		}
	}
	return ""
}

// pathConditions returns a condition if a host lacks a path to the node of a replica.
func (v *View) pathConditions(s *cairn.Share) (all []cairn.Condition) {
	if !s.Protocol.Traits().Multipath {
		return nil
	}
	for r := range v.ReplicasOf(s.ID) {
		node := v.Node(r.Node)
		host := v.HostWithoutPath(s.ID, node)
		// A node that is down has its own condition, and cannot see that a host has connected.
		if host == "" || r.Want.Presence != cairn.Present || node.State == cairn.NodeDown {
			continue
		}
		c := cairn.Condition{Health: cairn.HealthDegraded, Reason: cairn.ReasonNoPath, Message: fmt.Sprintf("host %s has no path to node %s, and could not follow a failover to it", host, node.Name)}
		if r.ID == s.Active {
			c.Health, c.Message = cairn.HealthUnavailable, fmt.Sprintf("host %s has no path to node %s, which serves the volume", host, node.Name)
		}
		all = append(all, c)
	}
	return all
}

// ActiveReplicasWithoutPaths returns the active replicas whose nodes report a missing path, once for
// each such path.
func (v *View) ActiveReplicasWithoutPaths() (all []*cairn.Replica) {
	for f := range scanRows(v.failures, "") {
		if s := v.Share(cairn.ShareID(f.Owner)); f.ID.Loop == cairn.LoopPath && s != nil {
			if r := v.Replica(s.Active); r != nil && r.Node == f.Node {
				all = append(all, r)
			}
		}
	}
	return all
}

// sharesThatMayLackPaths returns the IDs of the volumes whose hosts may not have been given a path.
func (v *View) sharesThatMayLackPaths() (ids []string) {
	for rule := range v.MultipathAttachments() {
		if len(rule.Portals) > 0 {
			ids = append(ids, string(rule.Share))
		}
	}
	return ids
}

// checkMultipathHost validates the attachment of a host that has an NQN.
func checkMultipathHost(to ruleTarget, r *cairn.AccessRule) error {
	if r.Initiator == "" {
		return wrapf(cairn.ErrInvalid, "%s: is served over %s; name the initiator of host %s, which is in /etc/nvme/hostnqn there", to.ref(), to.share.Protocol, r.Who)
	}
	if network, err := netip.ParsePrefix(r.Network); r.Network != "" && (err != nil || network.Bits() == 0 || network != network.Masked()) {
		return wrapf(cairn.ErrInvalid, "host %s: address %.60q: want the host's IP address, or its network, such as 10.0.0.0/24", r.Who, r.Network)
	}
	return cairn.CheckHostNQN(r.Initiator)
}

// updatePortals applies a repeated request to the portals of an attachment. Its host retains the
// paths that it has, also to nodes that are down now.
func (tx *Tx) updatePortals(old, requested *cairn.AccessRule) *cairn.AccessRule {
	var portals []string
	if len(requested.Portals) > 0 {
		portals = slices.DeleteFunc(slices.Clone(old.Portals), func(p string) bool { return slices.Contains(requested.Portals, p) })
		portals = append(portals, requested.Portals...)
		portals = portals[max(0, len(portals)-maxRecordedPortals):]
	}
	if slices.Equal(portals, old.Portals) {
		return old
	}
	row := *old
	row.Portals = portals
	putRow(tx, tx.rules, &row)
	// A path that was missing stays so until its node sees the host, or finds it switched off.
	id := cairn.LoopID{Loop: cairn.LoopPath, Instance: string(row.ID)}
	for _, node := range tx.portalNodes(tx.Share(row.Share)) {
		if len(old.Portals) > 0 && !slices.Contains(old.Portals, node.Portal) && slices.Contains(portals, node.Portal) {
			putRow(tx, tx.failures, &cairn.LoopFailure{Node: node.ID, ID: id, Owner: string(row.Share), Message: "the host has not connected yet", Since: tx.meta.At})
		}
	}
	return &row
}
