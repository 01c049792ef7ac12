package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// An incoming host is attached beside others, as the target of a live migration is. It only reads
// until it takes the volume over, which revokes the hosts that were attached before it.

// IncomingHostsVersion is the command version from which an attachment can be incoming.
const IncomingHostsVersion = 11

// orderIncomingHost sets the position of a requested incoming host after all others. A host that
// excludes no other one gets an ordinary attachment.
func (tx *Tx) orderIncomingHost(to ruleTarget, rule *cairn.AccessRule) error {
	if !rule.IsIncoming() {
		return nil
	}
	if !to.share.IsVolume() || to.snapshot != nil || !rule.ReplaysWrites && !to.share.Protocol.Traits().Multipath {
		return wrapf(cairn.ErrNotSupported, "%s: only a volume over NVMe, or one that a relay connects over NBD, can have an incoming host", to.ref())
	}
	rule.IncomingOrder = 0
	if tx.Type(to.share.Type).MultiAttach() {
		return nil
	}
	if export := firstRow(scanIndex(tx.running, runningByOwner, ownerKey(to.share.ID)+ownerKey(cairn.TaskExport))); export != nil {
		return tx.busyError(to.share, export) // A takeover would end its attachment.
	}
	for other := range tx.RulesOf(to.share.ID, "") {
		if other.Who != rule.Who {
			rule.IncomingOrder = max(rule.IncomingOrder, other.IncomingOrder+1)
		}
	}
	return nil
}

// takeOver lets an incoming host write. The revocations reach the exporter in the same desired state,
// so it never admits two writers.
func (c *AllowAccess) takeOver(tx *Tx) (string, error) {
	rule := tx.Rule(c.Rule.ID)
	if rule == nil || rule.Share != c.Rule.Share || rule.Who != c.Rule.Who || rule.State.Denied() {
		return "", wrapf(cairn.ErrNotFound, "host %s: is no longer attached", c.Rule.Who)
	}
	if !rule.IsIncoming() {
		return string(rule.ID), nil
	}
	to, err := tx.findRuleTarget(rule.Share, "")
	if err != nil {
		return "", err
	}
	if rule.Level != cairn.AccessRW {
		return "", wrapf(cairn.ErrPrecondition, "%s: is attached read-only to host %s", to.ref(), rule.Who)
	}
	for _, other := range slices.Collect(tx.RulesOf(rule.Share, "")) {
		if other.IncomingOrder < rule.IncomingOrder && !other.State.Denied() {
			tx.denyRule(to, other)
			tx.emitAccessEvent("access.taken_over", to, rule.Who, to.ref(), other.Who)
		}
	}
	tx.admitIncomingHost(to, rule)
	tx.updateAllDesiredStates(rule.Share, nil)
	return string(rule.ID), nil
}

// admitIncomingHost turns an incoming attachment into an ordinary one.
func (tx *Tx) admitIncomingHost(to ruleTarget, rule *cairn.AccessRule) {
	row := *rule
	row.IncomingOrder = 0
	tx.updateRule(to, &row)
}
