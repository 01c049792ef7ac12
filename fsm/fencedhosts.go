package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// A host that may have lost writes is detached like any other, so no exporter needs another state
// to reject it. Its volume remembers the attachment's ID, from which the secret derives.

// FencedHostsVersion is the command version from which a power failure retains the attachments of a
// flushed volume, and records the others.
const FencedHostsVersion = 10

// recordCacheLoss handles the takeover by a primary that has only the flushed writes.
func (tx *Tx) recordCacheLoss(s *cairn.Share, set *cairn.MirrorSet, isFlushed bool) {
	node := tx.Node(tx.Replica(s.Active).Node).Name
	// The file system of a share has a cache of its own.
	if isFlushed && s.IsVolume() {
		set.HarmlessLosses++
		tx.emitEvent("volume.writes_intact", s.Project, s.Ref(), s.Name, node)
		return
	}
	set.Losses++
	tx.emitEvent("volume.writes_lost", s.Project, s.Ref(), s.Name, node)
	// The other clients request their attachment whenever they start, so they store no secret.
	hosts := tx.ClientsNeedingAddress(s)
	tx.detachHostsAfterLoss(s)
	for _, rule := range slices.Collect(tx.RulesOf(s.ID, "")) {
		if tx.hasVersion(FencedHostsVersion) && s.IsVolume() && rule.State.Denied() && !rule.ReplaysWrites && slices.Contains(hosts, rule.Who) {
			tx.recordFencedHost(rule)
		}
	}
}

func (tx *Tx) recordFencedHost(rule *cairn.AccessRule) {
	row := *tx.Share(rule.Share)
	row.FencedHosts = append(slices.Clone(row.FencedHosts), cairn.FencedHost{
		Rule: rule.ID, Host: rule.Who, Level: rule.Level, Initiator: rule.Initiator, Consumer: rule.Consumer,
		HasNodeAddress: rule.HasNodeAddress || tx.usesNodeAddress(&row), Since: tx.meta.At, Network: rule.Network, Portals: strings.Join(rule.Portals, " "),
	})
	putRow(tx, tx.shares, &row)
}

// forgetFencedHost removes the record that matches, and reports whether there was one.
func (tx *Tx) forgetFencedHost(id cairn.ShareID, matches func(cairn.FencedHost) bool) bool {
	old := tx.Share(id)
	if old == nil || !slices.ContainsFunc(old.FencedHosts, matches) {
		return false
	}
	row := *old
	if row.FencedHosts = slices.DeleteFunc(slices.Clone(old.FencedHosts), matches); len(row.FencedHosts) == 0 {
		row.FencedHosts = nil
	}
	putRow(tx, tx.shares, &row)
	return true
}

// replaceFencedHost removes the record of a host that is being attached. Without its record, an old
// secret stays revoked.
func (c *AllowAccess) replaceFencedHost(tx *Tx) error {
	wasFenced := tx.forgetFencedHost(c.Rule.Share, func(f cairn.FencedHost) bool {
		return f.Host == c.Rule.Who && c.Rule.Snapshot == "" && (!c.IsReattach || f.Rule == c.Rule.ID)
	})
	if c.IsReattach && !wasFenced {
		return wrapf(cairn.ErrNotFound, "host %s: is no longer fenced", c.Rule.Who)
	}
	return nil
}

func fencedHostConditions(s *cairn.Share) []cairn.Condition {
	if len(s.FencedHosts) == 0 {
		return nil
	}
	first := s.FencedHosts[0]
	subject := "host " + first.Host + " is"
	if others := len(s.FencedHosts) - 1; others > 0 {
		subject = "host " + first.Host + " and " + plural(others, "other", "others") + " are"
	}
	return []cairn.Condition{{
		Health: cairn.HealthDegraded, Reason: cairn.ReasonHostFenced, Since: first.Since,
		Message: subject + " fenced, because writes that were not flushed may be lost",
	}}
}
