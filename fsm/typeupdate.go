package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// UpdateType replaces a type, except for its ID, format, schedule and creation time. It is stale
// unless Type.Revision is the current revision, so it never overwrites a concurrent update.
type UpdateType struct {
	ID   cairn.TypeID
	Type cairn.ShareType
	// RequireUnused rejects the command if any share has the type.
	RequireUnused bool
}

func (*UpdateType) opCode() Op                  { return OpUpdateType }
func (c *UpdateType) idempotencyTarget() string { return "type/" + string(c.ID) }

func (c *UpdateType) apply(tx *Tx) (string, error) {
	old := tx.TypeByID(c.ID)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindType, c.ID)
	case old.Revision != c.Type.Revision:
		return "", wrapf(cairn.ErrStale, "type %s: was changed by another request; try again", old.Name)
	}
	row := c.Updated(old)
	if err := checkType(tx, &row); err != nil {
		return "", err
	}
	tx.freeNamesFor(&row)
	if row.Name != old.Name && tx.Type(row.Name) != nil {
		return "", wrapf(cairn.ErrExists, "type %s: cannot be renamed: type %s exists, or shares in the recycle bin still have it", old.Name, row.Name)
	}
	if err := tx.checkTypeLabelFree(&row); err != nil {
		return "", err
	}
	if row.Schedule.When != "" && !row.Snapshots {
		return "", wrapf(cairn.ErrPrecondition, "type %s: has a schedule, which needs snapshots; delete the schedule first", old.Name)
	}
	specsDiffer := firstDifferingField(old, &row) != "" || tx.OffersReplicas(old) != tx.OffersReplicas(&row)
	if specsDiffer || c.RequireUnused {
		if err := c.updateShares(tx, old, &row); err != nil {
			return "", err
		}
	}
	ref := cairn.Ref{Kind: cairn.KindType, Name: row.Name}
	if row.Name != old.Name {
		tx.renameType(old.Name, row.Name)
		tx.emitEvent("type.renamed", "", ref, old.Name, row.Name)
	}
	tx.takeOverDefaults(&row)
	putRow(tx, tx.types, &row)
	tx.emitEvent("type.updated", "", ref, row.Name)
	tx.emitBackupPlanEvent("", ref, old.Backups, row.Backups)
	return string(c.ID), nil
}

// Updated returns the row that replaces old.
func (c *UpdateType) Updated(old *cairn.ShareType) cairn.ShareType {
	row := c.Type
	row.StoredID, row.Revision = old.ID(), old.Revision+1
	row.Format, row.Schedule, row.CreatedAt, row.Retired = old.Format, old.Schedule, old.CreatedAt, false
	return row
}

// updateShares checks that every share of the type allows its new specs, and makes the nodes apply
// them. It includes the shares in the recycle bin, which must remain restorable.
func (c *UpdateType) updateShares(tx *Tx, old, row *cairn.ShareType) error {
	for m := range tx.Moves("") {
		if m.Running() && m.Type == old.Name {
			return wrapf(cairn.ErrBusy, "type %s: %s is moving to get it; wait until that has ended", old.Name, tx.Share(m.Share).Ref())
		}
	}
	for _, s := range tx.sharesOfType(old.Name) {
		if s.IsCachedImage {
			tx.expireCachedImage(s)
			continue
		}
		if c.RequireUnused {
			return wrapf(cairn.ErrInUse, "type %s: this change needs an unused type, but %s of project %s has it", old.Name, s.Ref(), s.Project)
		}
		if err := tx.checkShareAllowsSpecs(s, old, row); err != nil {
			return fmt.Errorf("type %s: cannot be changed: project %s: %w", old.Name, s.Project, err)
		}
		if tx.OffersReplicas(old) && !tx.OffersReplicas(row) {
			tx.lowerDesiredReplicas(s.ID, 1)
		}
		tx.updateAllDesiredStates(s.ID, nil)
	}
	return nil
}

// checkShareAllowsSpecs applies the rules of a retype in place. It also rejects a change of the
// failover policy: unlike a retype, an update does not wait for the share's tasks, and a running
// promotion or failover relies on the fence that the old policy specified.
func (tx *Tx) checkShareAllowsSpecs(s *cairn.Share, old, row *cairn.ShareType) error {
	if (old.Failover == cairn.FailoverAuto) != (row.Failover == cairn.FailoverAuto) {
		return wrapf(cairn.ErrInUse, "%s: depends on the type's failover policy; give it another type first", s.Ref())
	}
	if why := tx.ImmutableSpecChangeReason(s, row); why != "" {
		return wrapf(cairn.ErrInUse, "%s: has the type, and %s", s.Ref(), why)
	}
	if err := cmp.Or(tx.checkTypeCompatible(s, row), tx.checkWritableTypeChange(s, row)); err != nil {
		return err
	}
	replicas := slices.Collect(tx.ReplicasOf(s.ID))
	// checkTypeCompatible ignores the number of replicas during a move.
	if len(replicas) > 1 && tx.OffersReplicas(old) && !tx.OffersReplicas(row) {
		return wrapf(cairn.ErrInUse, "%s: has several replicas", s.Ref())
	}
	fit := Fit{Type: tx.EffectiveType(s, row), Protocol: s.Protocol}
	for _, r := range replicas {
		pool := tx.Pool(r.Pool)
		if misfit := fit.firstViolatedRule(tx.Node(pool.Node), pool, tx.hasVersion); misfit != nil && misfit.Never {
			return wrapf(cairn.ErrPrecondition, "%s: its pool %s would not fit: %s", s.Ref(), tx.poolLabel(pool), misfit.Reason)
		}
	}
	return nil
}

// sharesOfType returns the shares that have the type, including those in the recycle bin.
func (tx *Tx) sharesOfType(name string) (shares []*cairn.Share) {
	for s := range scanRows(tx.shares, "") {
		if s.Type == name {
			shares = append(shares, s)
		}
	}
	return shares
}

// renameType removes the row of a type, and changes the rows that refer to it by name.
func (tx *Tx) renameType(from, to string) {
	removeRow(tx, tx.types, from)
	if tx.hasVersion(yieldingTypesVersion) {
		tx.renameTypeOfConversions(from, to)
	}
	for _, old := range tx.sharesOfType(from) {
		row := *old
		row.Type = to
		putRow(tx, tx.shares, &row)
	}
	for _, old := range slices.Collect(tx.Moves("")) {
		if old.Type == from {
			row := *old
			row.Type = to
			putRow(tx, tx.moves, &row)
		}
	}
}
