package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// reattach is an extra spec. With the value "auto", volumes keep their attachments through a
// failover. It suits programs that reopen the disk and tolerate older data.
const reattach = "reattach"

// hasVolumePool reports whether any pool of the cluster can serve volumes.
func (v *View) hasVolumePool() bool {
	for pool := range v.Pools() {
		if slices.ContainsFunc(pool.Protocols, func(p cairn.Protocol) bool { return p.Traits().Format == cairn.FormatBlock && v.acceptsProtocol(p) }) {
			return true
		}
	}
	return false
}

// ensureDefaultVolumeType creates the default volume type as soon as a pool can serve volumes.
func (tx *Tx) ensureDefaultVolumeType() error {
	if !tx.hasVersion(volumesVersion) || tx.OfferedType(cairn.VolumeType) != nil || tx.TypeByLabel(cairn.FormatBlock, cairn.VolumeType) != nil || !tx.hasVolumePool() {
		return nil
	}
	_, err := (&CreateType{defaultVolumeType()}).apply(tx)
	return err
}

func defaultVolumeType() cairn.ShareType {
	return cairn.ShareType{
		Name: cairn.VolumeType, Description: "volumes with everything that pools offer", Format: cairn.FormatBlock,
		Snapshots: true, Clone: true, Revert: true,
	}
}

// checkDetached returns an error if a host has the volume attached, because the operation would
// break the host's use of the disk. File shares always pass, because their clients tolerate the
// operation.
func (tx *Tx) checkDetached(s *cairn.Share) error {
	if !s.IsVolume() {
		return nil
	}
	if rule := firstRow(tx.RulesOf(s.ID, "")); rule != nil {
		return cairn.CauseAttached.Wrap(wrapf(cairn.ErrInUse, "%s: is attached to host %s; detach it first", s.Ref(), rule.Who), s.Name, rule.Who, s.Project)
	}
	return nil
}

// checkVolumeAdmits checks a new or changed attachment against the volume's flags and reservations.
func (tx *Tx) checkVolumeAdmits(rule *cairn.AccessRule) error {
	s := tx.Share(rule.Share)
	if s == nil || !s.IsVolume() || rule.Snapshot != "" {
		return nil
	}
	switch old := tx.findRule(ruleTarget{share: s}, rule); {
	case s.ReadOnly && rule.Level == cairn.AccessRW && (old == nil || old.Level != rule.Level):
		return cairn.CauseReadOnly.Wrap(wrapf(cairn.ErrPrecondition, "%s: is read-only; attach it for reading, or clear the flag", s.Ref()), s.Name, s.Project)
	case old != nil:
		return nil
	}
	return cmp.Or(checkComplete(s), tx.checkNotReservedForOthers(s, rule.Consumer))
}

// checkAttachmentHost rejects a host that the volume's server could not distinguish from other
// hosts. It clears Initiator for protocols without initiators.
func checkAttachmentHost(to ruleTarget, r *cairn.AccessRule) error {
	if err := cairn.CheckName("host", r.Who); err != nil {
		return err
	}
	if r.Consumer != "" {
		if err := cairn.CheckName("consumer", r.Consumer); err != nil {
			return err
		}
	}
	if r.Machine != "" {
		if err := cairn.CheckName("machine", r.Machine); err != nil {
			return err
		}
	}
	r.ReplaysWrites = r.ReplaysWrites && to.share.Protocol.Traits().ReportsLosses
	if to.share.Protocol.Traits().Multipath {
		return checkMultipathHost(to, r)
	}
	switch {
	case !to.share.Protocol.Traits().Initiators:
		r.Initiator = ""
		return nil
	case to.share.Protocol.Traits().PortNames:
		return normalizePortNames(to, r)
	case r.Initiator == "":
		return wrapf(cairn.ErrInvalid, "%s: is served over %s; name the initiator of host %s, which is in /etc/iscsi/initiatorname.iscsi there", to.ref(), to.share.Protocol, r.Who)
	}
	return cairn.CheckInitiator(r.Initiator)
}

// checkInitiatorConflicts rejects a new initiator for a host that has the volume attached. It also
// rejects two hosts with the same initiator, which the server could not distinguish.
func (tx *Tx) checkInitiatorConflicts(to ruleTarget, rule *cairn.AccessRule) error {
	for other := range tx.RulesOf(to.share.ID, "") {
		switch {
		case other.Who == rule.Who && other.Initiator != rule.Initiator:
			return wrapf(cairn.ErrExists, "%s: is attached to host %s with initiator %s; to change it, detach the volume first", to.ref(), other.Who, other.Initiator)
		case other.Who == rule.Who && other.Network != rule.Network:
			return wrapf(cairn.ErrExists, "%s: is attached to host %s with %s; to change that, detach the volume first", to.ref(), other.Who, cmp.Or(other.Network, "keys instead of an address"))
		case other.Who != rule.Who && tx.isSameInitiator(other.Initiator, rule.Initiator) && rule.Initiator != "",
			other.Who != rule.Who && other.LUN != 0 && hasCommonPort(other.Initiator, rule.Initiator):
			return wrapf(cairn.ErrExists, "%s: is attached to host %s with the same initiator, %s; each host needs its own", to.ref(), other.Who, other.Initiator)
		}
	}
	return nil
}

func (tx *Tx) isSameInitiator(a, b string) bool {
	return a == b || tx.hasVersion(foldedInitiatorsVersion) && strings.EqualFold(a, b)
}

// checkHostMayAttach rejects a second host, unless it is incoming, the type allows multi-attach or
// the hosts have the same consumer. It also rejects a host whose previous attachment is still being
// removed. Each attachment gets its own secret, so that a stale connection of the old one cannot
// reconnect.
func (tx *Tx) checkHostMayAttach(to ruleTarget, old, rule *cairn.AccessRule) error {
	if !to.share.IsVolume() {
		return nil
	}
	if old != nil && old.State.Denied() {
		return wrapf(cairn.ErrBusy, "%s: is being detached from host %s; try again when it is", to.ref(), old.Who)
	}
	if old != nil && old.IsOfOtherMachine(rule.Machine) {
		return wrapf(cairn.ErrExists, "%s: is attached to another machine with the name %s; give each host its own name, or detach the volume if that machine is gone", to.ref(), old.Who)
	}
	if to.snapshot != nil {
		return nil // Its hosts only read.
	}
	for other := range tx.RulesOf(to.share.ID, "") {
		isSameConsumer := rule.Consumer != "" && rule.Consumer == other.Consumer
		if other.Who != rule.Who && !isSameConsumer && !rule.IsIncoming() && !tx.Type(to.share.Type).MultiAttach() {
			return wrapf(cairn.ErrInUse, "%s: is attached to host %s; its type allows one", to.ref(), other.Who)
		}
	}
	if tx.hasVersion(localDiskLimitsVersion) {
		if err := tx.checkRateServesHosts(to.share, tx.Type(to.share.Type), rule.Who); err != nil {
			return err
		}
	}
	return tx.checkInitiatorConflicts(to, rule)
}

// detachAllHosts detaches all hosts from a volume after a failover. The volume is back at its last
// sync point, and a mounted file system does not survive a rollback of its disk. A user must
// therefore reattach the volume explicitly.
func (tx *Tx) detachAllHosts(s *cairn.Share) {
	if !s.IsVolume() || tx.Type(s.Type).Specs[reattach] == "auto" {
		return
	}
	for _, rule := range slices.Collect(tx.RulesOf(s.ID, "")) {
		if !rule.State.Denied() {
			tx.denyRule(ruleTarget{share: s}, rule)
			tx.emitEvent("access.ended", s.Project, s.Ref(), rule.Who, s.Ref(), tx.Node(tx.Replica(s.Active).Node).Name)
		}
	}
}

// detachHostsAfterLoss detaches the hosts of a synchronous volume that may have lost unflushed
// writes. A sole host that replays them stays. Several hosts could replay over each other's data.
// An incoming host has written nothing, and after a takeover the revoked host cannot replay.
func (tx *Tx) detachHostsAfterLoss(s *cairn.Share) {
	rules := slices.DeleteFunc(slices.Collect(tx.RulesOf(s.ID, "")), func(r *cairn.AccessRule) bool {
		return r.IsIncoming() || r.State.Denied() && tx.hasVersion(IncomingHostsVersion) && !tx.Type(s.Type).MultiAttach()
	})
	if len(rules) > 1 || len(rules) == 1 && !rules[0].ReplaysWrites {
		tx.detachAllHosts(s)
	}
}
