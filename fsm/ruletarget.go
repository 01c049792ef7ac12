package fsm

import (
	"cmp"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// ruleTarget is the share or snapshot whose access rules a command changes.
type ruleTarget struct {
	share    *cairn.Share
	snapshot *cairn.Snapshot // snapshot whose rules change; nil if the share's own rules change
}

func (to ruleTarget) ref() cairn.Ref {
	if to.snapshot != nil {
		return to.snapshot.Ref()
	}
	return to.share.Ref()
}

func (to ruleTarget) snapshotID() cairn.SnapshotID {
	if to.snapshot != nil {
		return to.snapshot.ID
	}
	return ""
}

// replicaEnforcingRules returns the replica that exports the target and enforces its access rules.
// That is the active replica or, for a diverged snapshot, the first replica that has the snapshot.
func (v *View) replicaEnforcingRules(to ruleTarget) cairn.ReplicaID {
	if to.snapshot != nil && to.snapshot.Diverged {
		if i := firstRow(v.InstancesOf(to.snapshot.ID)); i != nil {
			return i.Replica
		}
	}
	return to.share.Active
}

// EnforcesRule reports whether a replica is the one whose reports change the state of a rule.
func (v *View) EnforcesRule(id cairn.ReplicaID, rule *cairn.AccessRule) bool {
	share := v.Share(rule.Share)
	return share != nil && v.replicaEnforcingRules(ruleTarget{share, v.Snapshot(rule.Snapshot)}) == id
}

// findRuleTarget looks up the share or snapshot and checks that it can have access rules.
func (tx *Tx) findRuleTarget(share cairn.ShareID, snapshot cairn.SnapshotID) (to ruleTarget, err error) {
	to.share = tx.Share(share)
	switch {
	case to.share == nil:
		return to, notFoundError(cairn.KindShare, share)
	case to.share.Protocol == "":
		// Only volumes that the first release created have no protocol. They cannot have access
		// rules.
		return to, wrapf(cairn.ErrNotSupported, "%s: access rules are for file shares", to.share.Ref())
	case to.share.Deleted():
		return to, wrapf(cairn.ErrPrecondition, "%s: is being deleted", to.share.Ref())
	case snapshot == "":
		return to, nil
	}
	to.snapshot = tx.Snapshot(snapshot)
	switch {
	case to.snapshot == nil || to.snapshot.Share != share:
		return to, fmt.Errorf("%s: %w", to.share.Ref(), notFoundError(cairn.KindSnapshot, snapshot))
	case to.snapshot.Status == cairn.StatusDeleting:
		return to, wrapf(cairn.ErrPrecondition, "%s: is being deleted", to.snapshot.Ref())
	case to.share.IsVolume() && tx.hasVersion(SnapshotAttachmentsVersion):
	case !tx.Type(to.share.Type).MountSnapshots:
		return to, wrapf(cairn.ErrNotSupported, "%s: type %s does not offer mounted snapshots", to.snapshot.Ref(), to.share.Type)
	}
	return to, nil
}

// checkRule rejects a rule that can never be applied, and converts Who to its canonical form.
func (tx *Tx) checkRule(to ruleTarget, r *cairn.AccessRule) error {
	if err := cmp.Or(checkID(cairn.KindRule, r.ID), tx.checkOfficeRule(to, r)); err != nil {
		return err
	}
	if to.snapshot != nil {
		if err := tx.checkLimitHasOwnServer(to.share, tx.Type(to.share.Type), true, true); err != nil {
			return err
		}
	}
	switch {
	case r.Level != cairn.AccessRW && r.Level != cairn.AccessRO:
		return wrapf(cairn.ErrInvalid, "%s: level %q: want rw or ro", to.ref(), r.Level)
	case to.snapshot != nil && r.Level != cairn.AccessRO:
		return wrapf(cairn.ErrInvalid, "%s: a snapshot can only be read; use level ro", to.ref())
	case to.share.IsVolume() && r.Kind != cairn.AccessHost:
		return wrapf(cairn.ErrNotSupported, "%s: is a volume, which hosts attach; access rules are for file shares", to.share.Ref())
	case to.share.IsVolume() && to.snapshot != nil:
		return cmp.Or(tx.checkCanAttachSnapshot(to), checkAttachmentHost(to, r))
	case to.share.IsVolume():
		return checkAttachmentHost(to, r)
	}
	r.Initiator = ""
	switch r.Kind {
	case cairn.AccessIP:
		prefix, err := cairn.ParseClient(r.Who)
		if err != nil {
			return fmt.Errorf("%s: %w", to.ref(), err)
		}
		r.Who = canonicalClient(prefix)
		return nil
	case cairn.AccessUser:
		if err := cairn.CheckName("user", r.Who); err != nil || !to.share.Protocol.Traits().Logins {
			return err
		}
		r.Initiator = cairn.Login(to.share.Project, r.Who)
		return cairn.CheckLogin(r.Who)
	case cairn.AccessGroup:
		return nil
	case cairn.AccessDomain:
		if tx.hasVersion(ShareNetworksVersion) {
			return checkDomainRule(to, r.Who)
		}
	case cairn.AccessCert:
		if r.Who == "" {
			return wrapf(cairn.ErrInvalid, "%s: a cert rule needs a common name", to.ref())
		}
		return checkText("common name", r.Who, cairn.MaxNameLength, false)
	}
	return wrapf(cairn.ErrInvalid, "%s: kind %q: want ip, user, domain or cert", to.ref(), r.Kind)
}

// findRule returns the existing rule with the same target, kind and client, or nil.
func (tx *Tx) findRule(to ruleTarget, r *cairn.AccessRule) *cairn.AccessRule {
	return firstRow(scanIndex(tx.rules, rulesByTarget, ruleTargetKey(to.share.ID, to.snapshotID())+string(r.Kind)+"\x00"+r.Who+"\x00"))
}
