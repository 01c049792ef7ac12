package fsm

import (
	"hash/crc32"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Over Fibre Channel, all volumes of a node share its ports, and a host tells them apart only by
// their LUNs. The LUN is part of the attachment, so no restart can put another volume behind it.

// normalizePortNames gives the initiator of a Fibre Channel host its canonical form.
func normalizePortNames(to ruleTarget, r *cairn.AccessRule) error {
	if r.Initiator == "" {
		return wrapf(cairn.ErrInvalid, "%s: is served over Fibre Channel; name the ports of host %s, which are in /sys/class/fc_host/*/port_name there", to.ref(), r.Who)
	}
	ports, err := cairn.ParsePortNames(r.Initiator)
	if len(ports) > cairn.MaxHostPorts {
		return wrapf(cairn.ErrInvalid, "host %s: has %d ports; want at most %d", r.Who, len(ports), cairn.MaxHostPorts)
	}
	r.Initiator = strings.Join(ports, ",")
	return err
}

// hasCommonPort reports whether two canonical lists of port names overlap.
func hasCommonPort(a, b string) bool {
	return slices.ContainsFunc(strings.Split(a, ","), func(port string) bool { return strings.Contains(b, port) })
}

// assignLUN gives a new attachment a LUN that none of its ports has.
//
// The search starts at a number that derives from the attachment's ID. A host may have kept the
// device of a detached volume, and the lowest free number would put the next volume behind it.
func (tx *Tx) assignLUN(to ruleTarget, rule *cairn.AccessRule) error {
	if !to.share.Protocol.Traits().PortNames {
		return nil
	}
	var isUsed [cairn.MaxLUN + 1]bool
	for share := range tx.Shares("") {
		if !share.Protocol.Traits().PortNames {
			continue
		}
		for other := range tx.RulesOf(share.ID, "") {
			isUsed[other.LUN] = isUsed[other.LUN] || hasCommonPort(rule.Initiator, other.Initiator)
		}
	}
	first := crc32.ChecksumIEEE([]byte(rule.ID)) % cairn.MaxLUN
	for i := range uint32(cairn.MaxLUN) {
		if rule.LUN = 1 + (first+i)%cairn.MaxLUN; !isUsed[rule.LUN] {
			return nil
		}
	}
	return wrapf(cairn.ErrPrecondition, "%s: host %s has %d volumes over Fibre Channel, which is the limit; detach one first", to.ref(), rule.Who, cairn.MaxLUN)
}

// checkHostsCanPause returns an error if the share has a host that gets errors unless it is served
// all the time.
func (v *View) checkHostsCanPause(s *cairn.Share, operation string) error {
	if traits := s.Protocol.Traits(); traits.PortNames {
		if hosts := v.PinningHosts(s); len(hosts) > 0 {
			return wrapf(cairn.ErrPrecondition, "%s: %s needs a pause, in which host %s would get errors over %s; detach it first", s.Ref(), operation, hosts[0], traits.Title)
		}
	}
	return nil
}
