package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

func undeleteOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskUndelete,
		Runner:    RunByReplicas,
		Steps:     []string{"available"},
		Activity:  "restoring",
		Outcome:   "available",
		requests:  []Command{&RestoreShare{}},
		succeeds:  "the share is served again",
		noReturn:  "the request",
		effect:    ignoresLocks,
		lock:      noLock(),
		progress:  (*View).progressUntilServed,
		waitsFor:  (*View).waitsForActiveReplica,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; request the opposite"},
		failover:  continuesAfterFailover(),
	}
}

// RestoreShare restores a share from the recycle bin, under another name if Name is set.
type RestoreShare struct {
	ID   cairn.ShareID
	Name string
}

func (*RestoreShare) opCode() Op                  { return OpRestoreShare }
func (c *RestoreShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *RestoreShare) apply(tx *Tx) (string, error) {
	old := tx.Share(c.ID)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindShare, c.ID)
	case old.Status == cairn.StatusDeleting:
		return "", wrapf(cairn.ErrPrecondition, "%s: is no longer in the recycle bin; its data is being deleted", old.Ref())
	case old.Bin.At == 0:
		return string(c.ID), nil
	case old.IsCachedImage:
		return "", wrapf(cairn.ErrNotSupported, "%s: is a cached image, which cannot be restored", old.Ref())
	}
	row := *old
	row.Bin, row.Name = cairn.Bin{Opened: true}, cmp.Or(c.Name, old.Name)
	tx.recordNaming(&row)
	if err := cairn.CheckName("share", row.Name); err != nil {
		return "", err
	}
	if other := tx.ShareByName(row.Project, row.Format, row.Name); other != nil && other.ID != row.ID {
		return "", cairn.CauseRestoreNameTaken.Wrap(wrapf(cairn.ErrExists, "%s: cannot be restored: project %s has another one with this name; choose a new name",
			old.Ref(), row.Project), old.Ref().Kind, row.ID)
	}
	// OpenStack's clients choose only a type's display name, so they cannot create its name again.
	label := tx.Type(old.Type).Label()
	if t := tx.TypeByLabel(row.Format, label); t != nil && tx.OfferedType(old.Type) == nil && tx.hasVersion(typeSuccessorVersion) {
		row.Type = t.Name
	}
	if t := tx.OfferedType(row.Type); t == nil || t.Format != row.Format {
		return "", cairn.CauseTypeDeleted.Wrap(wrapf(cairn.ErrPrecondition, "%s: cannot be restored: its type %s was deleted; an administrator can create it again", old.Ref(), label),
			row.Type)
	}
	if !tx.hasSameMirroring(&row, tx.Type(row.Type)) {
		return "", wrapf(cairn.ErrPrecondition, "%s: cannot be restored: its type %s was created again, and differs in synchronous replication or %s", old.Ref(), row.Type, cairn.SpecMinCopies)
	}
	if row.IsEncrypted() != tx.Type(row.Type).IsEncrypted() {
		return "", wrapf(cairn.ErrPrecondition, "%s: cannot be restored: its type %s was created again, and differs in the extra spec %s", old.Ref(), row.Type, cairn.SpecEncrypted)
	}
	if err := tx.checkTypeOffered(&row); err != nil {
		return "", err
	}
	if !old.IsCharged() {
		if err := tx.chargeRestoredShare(old, &row); err != nil {
			return "", err
		}
	}
	putRow(tx, tx.shares, &row)
	tx.emitBackupChangeOfType(old, &row)
	tx.dropTypeIfUnused(old.Type)
	tx.dispatchQueuedRules(&row)
	if !row.IsVolume() {
		tx.assignAddressIfPossible(&row)
	}
	tx.updateAllDesiredStates(row.ID, nil)
	return string(c.ID), nil
}

func (tx *Tx) chargeRestoredShare(old, row *cairn.Share) error {
	if err := tx.chargeQuota(row, tx.quotaUsageOf(row)); err != nil {
		return err
	}
	for r := range tx.ReplicasOf(row.ID) {
		pool, size := tx.Pool(r.Pool), reservedBytes(row, r)
		if now := tx.Provisioned(r.Pool); size > pool.Available(now) && !tx.canOvercommitForRestore(pool, row.Project, size) {
			return wrapf(cairn.ErrCapacity, "%s: cannot be restored: pool %s already has %s of %s provisioned", old.Ref(), tx.poolLabel(pool), cairn.FormatSize(now), cairn.FormatSize(pool.Provisionable()))
		}
		tx.addProvisionedBytes(r.Pool, size, -size)
	}
	return nil
}

// canOvercommitForRestore reports whether a restore may exceed the pool's limit. The data is still
// on the disk, so other projects must not block its restore. The project's own shares must fit, or
// it could provision without bound by deleting and restoring them.
func (tx *Tx) canOvercommitForRestore(pool *cairn.Pool, project cairn.ProjectID, size int64) bool {
	own := int64(0)
	for r := range tx.ReplicasIn(pool.ID) {
		if s := tx.Share(r.Share); s.Project == project && s.IsCharged() {
			own += reservedBytes(s, r)
		}
	}
	return tx.hasVersion(EvictionVersion) && size <= pool.Available(own)
}

func (c *RestoreShare) task(tx *Tx, _ string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskUndelete, c.ID, "")
}
