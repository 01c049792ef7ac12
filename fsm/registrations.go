package fsm

import "github.com/cairn-storage/cairn"

// SetRegistrations stores the SCSI persistent reservations of a synchronous volume. Its primary
// sends it before a host learns that its change has succeeded.
type SetRegistrations struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	Epoch   uint64
	// Version is the MirrorSet.RegistrationsVersion that the command replaces. It keeps a delayed
	// proposal from undoing a later one.
	Version       uint64
	Registrations []cairn.Registration
}

func (*SetRegistrations) opCode() Op                  { return OpSetRegistrations }
func (c *SetRegistrations) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *SetRegistrations) apply(tx *Tx) (string, error) {
	row, set, err := tx.findPrimary(c.Node, c.Replica)
	switch {
	case err != nil:
		return "", err
	case row.Epoch != c.Epoch:
		return "", wrapf(cairn.ErrStale, "%s: is in epoch %d, not %d", row.Ref(), row.Epoch, c.Epoch)
	case set.RegistrationsVersion != c.Version:
		return "", wrapf(cairn.ErrStale, "%s: its registrations are at version %d, not %d", row.Ref(), set.RegistrationsVersion, c.Version)
	case len(c.Registrations) > cairn.MaxRegistrations:
		return "", wrapf(cairn.ErrInvalid, "%s: has %d registrations, and the limit is %d", row.Ref(), len(c.Registrations), cairn.MaxRegistrations)
	}
	// A target that is about to be removed must not bring back what the last detachment has cleared.
	if tx.hasWritingHost(row.Share) {
		tx.putRegistrations(set, c.Registrations)
	}
	return string(c.Replica), nil
}

func (tx *Tx) putRegistrations(set cairn.MirrorSet, all []cairn.Registration) {
	set.Registrations = append([]cairn.Registration(nil), all...)
	set.RegistrationsVersion++
	putRow(tx, tx.mirrorSets, &set)
}

func (v *View) hasWritingHost(id cairn.ShareID) bool {
	for rule := range v.RulesOf(id, "") {
		if isWritingHost(rule) {
			return true
		}
	}
	return false
}

func isWritingHost(rule *cairn.AccessRule) bool {
	return rule.Snapshot == "" && rule.Level == cairn.AccessRW && !rule.State.Denied()
}

// clearUnusedRegistrations lets the next host of a volume start without the reservation of the last
// ones. Only requests of users call it. If the cluster detaches all hosts after a loss of writes,
// they return, and a fenced one must stay fenced.
func (tx *Tx) clearUnusedRegistrations(id cairn.ShareID) {
	if set := tx.MirrorSet(id); set != nil && len(set.Registrations) > 0 && !tx.hasWritingHost(id) {
		tx.putRegistrations(*set, nil)
	}
}
