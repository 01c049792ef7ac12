package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// An orphan is a complete object on a pool that has Cairn's ownership tag but no rows. It gets new
// rows under its existing identifier, either to become a share (CreateShare.Found) or to be deleted
// (DeleteOrphan). An identifier has at most one row, so the first of two such commands wins.
// Nothing changes on the pool until the rows exist. The pool's node then reconciles the object like
// any replica:
//
//	share row                   object             after a crash
//	creating                    served unchanged   the node finds the object and continues
//	deleting                    deleted            the node finds the object and continues
//	removed (manage cancelled)  left in place      the object is still an orphan

// Found describes an orphan (a Cairn storage object without metadata) that is adopted as a share.
type Found struct {
	// Epoch is the highest epoch recorded on the orphaned storage object. The new replica gets a
	// higher one, or its node would reject the object.
	Epoch uint64
	// Snapshots lists the orphan's snapshots, oldest first. They become snapshots of the new share.
	// A snapshot whose ID is already in use is skipped, because another share has a copy of it.
	Snapshots []FoundSnapshot
	// IsOnVolume is set if the orphan was a replica of a share with Share.IsOnVolume.
	IsOnVolume bool `json:",omitempty" since:"9"`
	// Key is the key that the pool records for the orphan's data, or "".
	Key cairn.VolumeKeyID `json:",omitempty" since:"11"`
	// Base is set if the orphan was encrypted in place, and IsEncrypting if that is not complete.
	Base         cairn.SnapshotID `json:",omitempty" since:"11"`
	IsEncrypting bool             `json:",omitempty" since:"11"`
}

// FoundSnapshot describes a snapshot of an orphan. CutAt is its creation time, or 0 if unknown.
type FoundSnapshot struct {
	ID    cairn.SnapshotID
	Name  string
	CutAt int64
}

// DeleteOrphan deletes an orphan with its snapshots. The orphan appears as a share in status
// deleting until its node has deleted it. The caller sets ID, Project, Name, Format, Protocol, Type
// and Size of Share.
type DeleteOrphan struct {
	Share   cairn.Share
	Replica Placement
	Epoch   uint64 // highest epoch recorded on the orphaned storage object
}

func (*DeleteOrphan) opCode() Op                  { return OpDeleteOrphan }
func (c *DeleteOrphan) idempotencyTarget() string { return "replica/" + string(c.Replica.ID) }

// adoptsOrphan reports whether the command creates the share from an orphan.
func (c *CreateShare) adoptsOrphan() bool { return c.Found.Epoch > 0 }

// wasAdoptedFromOrphan reports whether the replica was adopted from an orphan. Only an orphan's
// object name equals the ID of its new replica.
func wasAdoptedFromOrphan(r *cairn.Replica) bool { return r.Want.Adopt == string(r.ID) }

// checkOrphanAdoption validates the fields that describe an adopted orphan.
func (c *CreateShare) checkOrphanAdoption(tx *Tx) error {
	switch {
	case !c.adoptsOrphan() && len(c.Found.Snapshots) > 0:
		return wrapf(cairn.ErrInvalid, "%s %s: snapshots were found, but no object", c.Share.Ref().Kind, c.Share.Name)
	case !c.adoptsOrphan():
		return nil
	case len(c.Replicas) != 1 || c.Adopt != string(c.Replicas[0].ID):
		return wrapf(cairn.ErrInvalid, "%s %s: an orphan keeps its identifier", c.Share.Ref().Kind, c.Share.Name)
	}
	for _, s := range c.Found.Snapshots {
		if err := tx.checkSnapshot(&cairn.Snapshot{ID: s.ID, Name: s.Name}); err != nil {
			return err
		}
	}
	return nil
}

// recordSnapshots creates rows for the snapshots of an orphan. They are recorded as present, so a
// snapshot that disappears causes a fault and is not taken again.
func (f *Found) recordSnapshots(tx *Tx, s *cairn.Share) error {
	for _, found := range f.Snapshots {
		if tx.Snapshot(found.ID) != nil {
			continue
		}
		if tx.SnapshotByName(s.ID, found.Name) != nil {
			return wrapf(cairn.ErrInvalid, "%s %s: two snapshots are named %s", s.Ref().Kind, s.Name, found.Name)
		}
		if err := tx.chargeQuota(s, cairn.Limits{Snapshots: 1, SnapshotBytes: s.Size}); err != nil {
			return err
		}
		key, isUncertain := f.keyOfSnapshot(found)
		putRow(tx, tx.snapshots, &cairn.Snapshot{
			ID: found.ID, Share: s.ID, Project: s.Project, Name: found.Name, Size: s.Size, Status: cairn.StatusAvailable,
			CreatedAt: cmp.Or(found.CutAt, tx.meta.At), Order: tx.nextSnapshotOrder(s.ID), Key: key, IsPartlyEncrypted: isUncertain,
		})
		putRow(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: found.ID, Replica: s.Active, Want: cairn.Present, Have: cairn.Present})
	}
	return nil
}

// cancelOrphanAdoption removes the rows of a share that is being adopted from an orphan. The object
// stays unchanged on its pool.
func (tx *Tx) cancelOrphanAdoption(s *cairn.Share) error {
	if err := tx.checkCanDeleteSnapshots(s); err != nil {
		return err
	}
	tx.dropShare(s)
	return nil
}

func (c *DeleteOrphan) apply(tx *Tx) (string, error) {
	row := c.Share
	if err := (&CreateShare{Share: row, Replicas: []Placement{c.Replica}}).validate(tx); err != nil {
		return "", err
	}
	pool := tx.Pool(c.Replica.Pool)
	switch t := tx.OfferedType(row.Type); {
	case pool == nil:
		return "", notFoundError(cairn.KindPool, c.Replica.Pool)
	case t == nil || t.Format != row.Format:
		return "", wrapf(cairn.ErrInvalid, "%s %s: there is no type %s for format %s", row.Ref().Kind, row.Name, row.Type, row.Format)
	case tx.Replica(c.Replica.ID) != nil:
		return "", wrapf(cairn.ErrExists, "replica %s: belongs to %s", c.Replica.ID, tx.Share(tx.Replica(c.Replica.ID).Share).Ref())
	case tx.Share(row.ID) != nil || tx.ShareByName(row.Project, row.Format, row.Name) != nil:
		return "", wrapf(cairn.ErrExists, "%s %s: exists", row.Ref().Kind, row.Name)
	}
	row.Status, row.Fault, row.Active, row.CreatedAt = cairn.StatusDeleting, cairn.Fault{}, c.Replica.ID, tx.meta.At
	putRow(tx, tx.shares, &row)
	putRow(tx, tx.replicas, &cairn.Replica{
		ID: c.Replica.ID, Share: row.ID, Node: pool.Node, Pool: pool.ID, Role: cairn.RoleActive, State: cairn.ReplicaActive,
		Epoch: c.Epoch + 1, Generation: 1, CreatedAt: tx.meta.At,
		Want: cairn.ReplicaWant{Presence: cairn.Absent, Size: row.Size}, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: row.Size},
	})
	// The orphan already occupies its space, so neither a quota nor a full pool may block its
	// deletion.
	tx.adjustUsage(&row, cairn.Limits{Shares: 1, Bytes: row.Size}, +1)
	tx.addProvisionedBytes(pool.ID, row.Size, 0)
	tx.forgetOrphans(pool.ID, c.Replica.ID)
	tx.emitEvent("share.deleting/orphan", row.Project, row.Ref(), string(c.Replica.ID), row.Size, tx.poolLabel(pool))
	return string(row.ID), nil
}
