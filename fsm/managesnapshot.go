package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// ManageSnapshot adopts an existing snapshot of a share's data, named Object on the pool, as a
// snapshot of the share. It sets the same fields of Snapshot as CreateSnapshot does. Order reflects
// the time of adoption, not the snapshot's age.
type ManageSnapshot struct {
	Snapshot cairn.Snapshot
	Object   string
}

// UnmanageSnapshot removes a snapshot from Cairn but leaves it on the pool without the ownership
// tag. The snapshot gets the name Object, or the one it had before adoption, or its Cairn name. It
// also cancels an adoption that is not complete.
type UnmanageSnapshot struct {
	ID     cairn.SnapshotID
	Object string `since:"8"`
}

func (*ManageSnapshot) opCode() Op { return OpManageSnapshot }
func (c *ManageSnapshot) idempotencyTarget() string {
	return "share/" + string(c.Snapshot.Share) + "/snapshot/" + c.Snapshot.Name + " from " + c.Object
}

func (*UnmanageSnapshot) opCode() Op                  { return OpUnmanageSnapshot }
func (c *UnmanageSnapshot) idempotencyTarget() string { return "snapshot/" + string(c.ID) }

func (c *ManageSnapshot) apply(tx *Tx) (string, error) {
	row := c.Snapshot
	if err := tx.checkSnapshot(&row); err != nil {
		return "", err
	}
	if err := cairn.CheckObjectName("object", c.Object); err != nil {
		return "", err
	}
	share, err := tx.checkCanCreateSnapshot(&row)
	if err != nil {
		return "", err
	}
	if err := tx.checkNotMirrored(share, "its mirrors cannot repeat a snapshot that was taken outside of Cairn"); err != nil {
		return "", err
	}
	if err := tx.checkIDUnused(cairn.KindSnapshot, string(row.ID)); err != nil {
		return "", err
	}
	if err := tx.checkCanAdoptSnapshots(share); err != nil {
		return "", err
	}
	for other := range tx.SnapshotsOf(share.ID) {
		if tx.SnapshotOrigin(other.ID) == c.Object && other.Status == cairn.StatusCreating {
			return "", wrapf(cairn.ErrExists, "%s: is about to become %q", other.Ref(), c.Object)
		}
	}
	if err := tx.addSnapshot(share, &row); err != nil {
		return "", err
	}
	putRow(tx, tx.origins, &cairn.SnapshotOrigin{Snapshot: row.ID, Object: c.Object})
	tx.emitEvent("snapshot.managing", row.Project, row.Ref(), row.Name, share.Name, c.Object)
	return string(row.ID), nil
}

func (c *UnmanageSnapshot) apply(tx *Tx) (string, error) {
	old := tx.Snapshot(c.ID)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindSnapshot, c.ID)
	case tx.isBeingUnmanaged(old):
		return string(c.ID), nil
	case old.Status == cairn.StatusCreating && tx.SnapshotOrigin(c.ID) != "" && tx.hasVersion(cancelAdoptionVersion):
		// The adoption may complete at any moment, so deleting the snapshot would not be a safe way
		// to cancel it.
	case old.Status != cairn.StatusAvailable:
		return "", wrapf(cairn.ErrPrecondition, "%s: is %s, not available", old.Ref(), old.Status)
	case old.Diverged:
		return "", wrapf(cairn.ErrNotSupported, "%s: has data that no other replica has, so it must stay managed", old.Ref())
	}
	share, err := tx.shareIfTaskCanStart(old.Share, cairn.TaskSnapshot)
	if err != nil {
		return "", err
	}
	if err := tx.checkCanAdoptSnapshots(share); err != nil {
		return "", err
	}
	if err := tx.checkNotInGroupSnapshot(old); err != nil {
		return "", err
	}
	if err := tx.checkSnapshotUnused(old); err != nil {
		return "", err
	}
	if c.Object != "" && old.Status == cairn.StatusAvailable {
		if err := cairn.CheckObjectName("object", c.Object); err != nil {
			return "", err
		}
		putRow(tx, tx.origins, &cairn.SnapshotOrigin{Snapshot: old.ID, Object: c.Object})
	}
	tx.startSnapshotRemoval(old, cairn.Released)
	tx.updateAllDesiredStates(old.Share, nil)
	tx.emitEvent("snapshot.unmanaging", old.Project, old.Ref(), old.Name, share.Name, tx.NameAfterUnmanage(old))
	return string(c.ID), nil
}

// checkCanAdoptSnapshots returns an error unless snapshots of the share can be managed and
// unmanaged. A replicated share is rejected, because its incremental streams cannot carry a
// snapshot that is older than the last one sent.
func (tx *Tx) checkCanAdoptSnapshots(share *cairn.Share) error {
	replicas := 0
	for r := range tx.ReplicasOf(share.ID) {
		replicas++
		if pool := tx.Pool(r.Pool); !slices.Contains(pool.Capabilities, cairn.CapAdoptSnapshot) {
			return wrapf(cairn.ErrNotSupported, "%s: pool %s cannot manage existing snapshots", share.Ref(), tx.poolLabel(pool))
		}
	}
	if replicas > 1 {
		return wrapf(cairn.ErrNotSupported, "%s: has %d replicas; managing and unmanaging snapshots needs a single one", share.Ref(), replicas)
	}
	return nil
}

// isBeingUnmanaged reports whether UnmanageSnapshot is releasing the snapshot.
func (tx *Tx) isBeingUnmanaged(s *cairn.Snapshot) bool {
	i := firstRow(tx.InstancesOf(s.ID))
	return i != nil && i.Want == cairn.Released
}

// NameAfterUnmanage returns the name that a snapshot gets on its pool when it is unmanaged.
func (v *View) NameAfterUnmanage(s *cairn.Snapshot) string {
	if origin := v.SnapshotOrigin(s.ID); origin != "" {
		return origin
	}
	return s.Name
}
