package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// An iSCSI initiator reconnects only to the address at which it has logged in. If that is a node's
// own address, the host pins the volume to the node. A failover ignores that.

func (v *View) usesNodeAddress(s *cairn.Share) bool {
	return s.Protocol.Traits().Pins && !v.ServiceAddress(s.ID).IsValid()
}

// PinningHosts returns the attached hosts that cannot follow a volume to another node.
func (v *View) PinningHosts(s *cairn.Share) (hosts []string) {
	if !s.Protocol.Traits().Pins {
		return nil
	}
	for rule := range v.RulesOf(s.ID, "") {
		if !rule.State.Denied() && (rule.HasNodeAddress || v.usesNodeAddress(s)) {
			hosts = append(hosts, rule.Who)
		}
	}
	return hosts
}

// CheckCanLeaveNode returns an error if a host pins the volume to the node of its active replica.
func (v *View) CheckCanLeaveNode(s *cairn.Share) error {
	hosts := v.PinningHosts(s)
	if len(hosts) == 0 {
		return nil
	}
	if traits := s.Protocol.Traits(); traits.BypassesFilter {
		return wrapf(cairn.ErrPrecondition, "%s: host %s cannot follow it to another node over %s; detach it first", s.Ref(), hosts[0], traits.Title)
	}
	return wrapf(cairn.ErrPrecondition, "%s: host %s cannot follow it to another node, because it was attached without a service address; detach it first", s.Ref(), hosts[0])
}

// FormerPrimary returns the replica of a displaced share that has handed its role over, and when it
// did. It returns nil if a host has been attached since, which uses the new primary.
func (v *View) FormerPrimary(s *cairn.Share) (_ *cairn.Replica, at int64) {
	if !s.IsDisplaced || len(s.RoleFailures) == 0 {
		return nil, 0
	}
	last := s.RoleFailures[len(s.RoleFailures)-1]
	isNewer := func(rule *cairn.AccessRule) bool { return rule.CreatedAt > last.At }
	if last.Kind != cairn.RoleHandedOver || last.Replica == s.Active || s.IsVolume() && slices.ContainsFunc(slices.Collect(v.RulesOf(s.ID, "")), isNewer) {
		return nil, 0
	}
	return v.Replica(last.Replica), last.At
}

// checkHostsCanFollow returns an error if serving the share from that node would disconnect a host.
func (v *View) checkHostsCanFollow(s *cairn.Share, to cairn.NodeID) error {
	if !v.hasVersion(VolumeUseVersion) || v.Replica(s.Active).Node == to {
		return v.checkHostsCanPause(s, "a change of its pool")
	}
	if node := v.Node(to); s.Protocol.Traits().Multipath && v.HostWithoutPath(s.ID, node) != "" {
		return wrapf(cairn.ErrPrecondition, "%s: host %s has no path to node %s; attach it again, and connect all its portals first", s.Ref(), v.HostWithoutPath(s.ID, node), node.Name)
	}
	if former, _ := v.FormerPrimary(s); former != nil && former.Node == to {
		return nil // The hosts still wait there.
	}
	return v.CheckCanLeaveNode(s)
}

// rememberNodeAddress marks the attachments of a volume that is about to get a service address.
func (tx *Tx) rememberNodeAddress(s *cairn.Share) {
	if !tx.hasVersion(VolumeUseVersion) || !tx.usesNodeAddress(s) {
		return
	}
	for _, rule := range slices.Collect(tx.RulesOf(s.ID, "")) {
		row := *rule
		row.HasNodeAddress = true
		putRow(tx, tx.rules, &row)
	}
}
