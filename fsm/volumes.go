package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// reattach = "auto" is the extra spec of types whose volumes keep their attachments through a failover: for programs that open the disk anew
// and do not mind that it is older.
const reattach = "reattach"

// holdsVolumes reports whether some pool of the cluster does.
func (tx *Tx) holdsVolumes() bool {
	for pool := range tx.Pools() {
		if slices.ContainsFunc(pool.Protocols, func(p cairn.Protocol) bool { return p.Traits().Format == cairn.FormatBlock }) {
			return true
		}
	}
	return false
}

// offerVolumes makes the first type for volumes as soon as a pool holds some.
func (tx *Tx) offerVolumes() error {
	if !tx.knows(volumesVersion) || tx.OfferedType(cairn.VolumeType) != nil || !tx.holdsVolumes() {
		return nil
	}
	_, err := (&CreateType{firstVolumeType()}).apply(tx)
	return err
}

func firstVolumeType() cairn.ShareType {
	return cairn.ShareType{
		Name: cairn.VolumeType, Description: "volumes with everything that pools offer", Format: cairn.FormatBlock,
		Snapshots: true, Clone: true, Revert: true,
	}
}

// attachment returns an attachment of the volume to another host than that one, also while it ends, or nil.
func (tx *Tx) attachment(s *cairn.Share, except string) *cairn.AccessRule {
	for rule := range tx.RulesOf(s.ID, "") {
		if rule.Who != except {
			return rule
		}
	}
	return nil
}

// detached makes sure that no host has the volume as a disk, which would not survive what is to come. Clients of files do.
func (tx *Tx) detached(s *cairn.Share) error {
	if !s.Volume() {
		return nil
	}
	if rule := tx.attachment(s, ""); rule != nil {
		return cairn.CauseAttached.Wrap(cause(cairn.ErrInUse, "%s: is attached to host %s; detach it first", s.Ref(), rule.Who), s.Name, rule.Who, s.Project)
	}
	return nil
}

// checkHost refuses a host that its server could not tell from others. Protocols that do not know initiators have none.
func checkHost(to accessTo, r *cairn.AccessRule) error {
	if err := cairn.CheckName("host", r.Who); err != nil {
		return err
	}
	switch {
	case !to.share.Protocol.Traits().Initiators:
		r.Initiator = ""
		return nil
	case r.Initiator == "":
		return cause(cairn.ErrInvalid, "%s: is served over %s; name the initiator of host %s, which is in /etc/iscsi/initiatorname.iscsi there", to.ref(), to.share.Protocol, r.Who)
	}
	return cairn.CheckInitiator(r.Initiator)
}

// checkInitiator refuses another initiator for a host that has the volume, and two hosts with one initiator: the server could not tell them
// apart.
func (tx *Tx) checkInitiator(to accessTo, rule *cairn.AccessRule) error {
	for other := range tx.RulesOf(to.share.ID, "") {
		switch {
		case other.Who == rule.Who && other.Initiator != rule.Initiator:
			return cause(cairn.ErrExists, "%s: is attached to host %s with initiator %s; to change it, detach the volume first", to.ref(), other.Who, other.Initiator)
		case other.Who != rule.Who && tx.isSameInitiator(other.Initiator, rule.Initiator) && rule.Initiator != "":
			return cause(cairn.ErrExists, "%s: is attached to host %s with the same initiator, %s; each host needs its own", to.ref(), other.Who, other.Initiator)
		}
	}
	return nil
}

func (tx *Tx) isSameInitiator(a, b string) bool {
	return a == b || tx.knows(foldedInitiatorsVersion) && strings.EqualFold(a, b)
}

// checkAttachment refuses a second writer, and a host whose last attachment has not ended everywhere: a new one has a secret of its own,
// so that what is left of the old one cannot come back.
func (tx *Tx) checkAttachment(to accessTo, old, rule *cairn.AccessRule) error {
	if !to.share.Volume() {
		return nil
	}
	if old != nil && old.State.Denied() {
		return cause(cairn.ErrBusy, "%s: is being detached from host %s; try again when it is", to.ref(), old.Who)
	}
	if other := tx.attachment(to.share, rule.Who); other != nil && !tx.Type(to.share.Type).MultiAttach() {
		return cause(cairn.ErrInUse, "%s: is attached to host %s; its type allows one", to.ref(), other.Who)
	}
	return tx.checkInitiator(to, rule)
}

// endAttachments ends those of a volume that another replica has taken over: it is as of the last sync point, and a mounted file system
// does not survive that its disk goes back in time. Whoever attaches the volume again knows.
func (tx *Tx) endAttachments(s *cairn.Share) {
	if !s.Volume() || tx.Type(s.Type).Specs[reattach] == "auto" {
		return
	}
	for _, rule := range slices.Collect(tx.RulesOf(s.ID, "")) {
		if !rule.State.Denied() {
			tx.deny(accessTo{share: s}, rule)
			tx.event("access.ended", s.Project, s.Ref(), rule.Who, s.Ref(), tx.Node(tx.Replica(s.Active).Node).Name)
		}
	}
}
