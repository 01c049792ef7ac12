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

// lunCounter counts the LUNs that the ports with one hash have had. Projects can name any port, so a
// row for each port would have no bound. Ports that share a row only use up their LUNs faster.
type lunCounter struct {
	Slot  uint64 // the hash, or skippedLUNsSlot
	Count uint64
}

const (
	// skippedLUNsSlot follows the slots of ports. Its count is added to all of theirs.
	skippedLUNsSlot = 1 << 16
	// restoreLUNJump is more than a host usually attaches between two backups of the state.
	restoreLUNJump = 1024
)

func (v *View) lunCount(slot uint64) uint64 {
	if row := getRow(v.lunCounters, sortableNumberKey(slot)); row != nil {
		return row.Count
	}
	return 0
}

// assignLUN gives a new attachment the next LUN that none of its ports has.
//
// A host may have kept the disk of a detached volume. If another volume got that LUN, the old disk
// would write to it, and neither side would notice. So a port's LUNs rise until all have been used.
func (tx *Tx) assignLUN(to ruleTarget, rule *cairn.AccessRule) error {
	if !to.share.Protocol.Traits().PortNames {
		return nil
	}
	isUsed := make(map[uint32]bool)
	for share := range tx.Shares("") {
		if !share.Protocol.Traits().PortNames {
			continue
		}
		for other := range tx.RulesOf(share.ID, "") {
			if hasCommonPort(rule.Initiator, other.Initiator) {
				isUsed[other.LUN] = true
			}
		}
	}
	if len(isUsed) == cairn.MaxLUN {
		return wrapf(cairn.ErrPrecondition, "%s: host %s has %d volumes over Fibre Channel, which is the limit; detach one first", to.ref(), rule.Who, cairn.MaxLUN)
	}
	var slots []uint64
	var count uint64
	for port := range strings.SplitSeq(rule.Initiator, ",") {
		slot := uint64(crc32.ChecksumIEEE([]byte(port))) % skippedLUNsSlot
		slots, count = append(slots, slot), max(count, tx.lunCount(slot))
	}
	skipped := tx.lunCount(skippedLUNsSlot)
	for rule.LUN = 0; rule.LUN == 0 || isUsed[rule.LUN]; count++ {
		rule.LUN = 1 + uint32((skipped+count)%cairn.MaxLUN)
	}
	for _, slot := range slots {
		putRow(tx, tx.lunCounters, &lunCounter{slot, count})
	}
	return nil
}

// skipForgottenLUNs skips the LUNs that hosts may have got in a lost part of the log.
func (tx *Tx) skipForgottenLUNs() {
	if firstRow(scanRows(tx.lunCounters, "")) != nil {
		putRow(tx, tx.lunCounters, &lunCounter{skippedLUNsSlot, tx.lunCount(skippedLUNsSlot) + restoreLUNJump})
	}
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
