package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// CreateFromSnapshot makes a share from a snapshot. If From is empty it is cloned in a pool that has the snapshot; else the copy
// on that replica is sent to another pool. Until the share is there the snapshot can neither be deleted nor let go of, and From
// cannot be removed but with its node.
type CreateFromSnapshot struct {
	Create CreateFencedShare // or one that needs no fence
	From   cairn.ReplicaID
}

func (*CreateFromSnapshot) op() Op           { return OpCreateFromSnapshot }
func (c *CreateFromSnapshot) target() string { return c.Create.target() }

func (c *CreateFromSnapshot) apply(tx *Tx) (string, error) {
	if c.Create.Create.Share.Source == "" {
		return "", cause(cairn.ErrInvalid, "share %s: comes from no snapshot", c.Create.Create.Share.Name)
	}
	if c.From != "" && c.Create.Create.Share.CopyOf != "" {
		return "", cause(cairn.ErrInvalid, "share %s: is copied from an active replica, whichever that is", c.Create.Create.Share.Name)
	}
	if c.From != "" {
		if err := checkID(cairn.KindReplica, c.From); err != nil {
			return "", err
		}
	}
	return c.Create.create(tx, c.From)
}

// sends checks that the replica can send the snapshot that the share is made from to the pool.
func (tx *Tx) sends(s *cairn.Share, from cairn.ReplicaID, to cairn.PoolID) error {
	source := tx.Replica(from)
	if source == nil {
		return missing(cairn.KindReplica, from)
	}
	if i := tx.Instance(s.Source, from); i == nil || i.Have != cairn.Present || i.Want != cairn.Present {
		return cause(cairn.ErrPrecondition, "share %s: %s does not have snapshot %s", s.Name, source.Ref(), s.Source)
	}
	return tx.streams(s, "snapshot "+string(s.Source), source, to)
}

// streams checks that what the share is made from can go from the pool of a replica to another one.
func (tx *Tx) streams(s *cairn.Share, what string, source *cairn.Replica, to cairn.PoolID) error {
	pool := tx.Pool(to)
	if pool == nil {
		return missing(cairn.KindPool, to)
	}
	home := tx.Pool(source.Pool)
	switch node := tx.Node(source.Node); {
	case node.State != cairn.NodeUp:
		return cause(cairn.ErrPrecondition, "share %s: node %s, which has %s, is %s", s.Name, node.Name, what, node.State)
	case home.Driver != pool.Driver:
		return cause(cairn.ErrNotSupported, "share %s: %s is in pool %s, whose driver %s cannot send it to pool %s with driver %s",
			s.Name, what, tx.poolLabel(home), home.Driver, tx.poolLabel(pool), pool.Driver)
	}
	for _, p := range []*cairn.Pool{home, pool} {
		if !slices.Contains(p.Capabilities, cairn.CapReplicate) {
			return cause(cairn.ErrNotSupported, "pool %s: cannot do %s", tx.poolLabel(p), cairn.CapReplicate)
		}
	}
	return nil
}

// A share that is copied from another one comes from a snapshot that is cut for this alone. It has an instance on the active replica of
// that share, and no row of its own: so no list shows it, no quota counts it, and nothing is to be deleted by a user. Each step follows
// from the rows:
//
//	the instance is wanted, and not there    the source's node cuts it; the copy waits
//	the instance is there                    the copy's node clones or receives it
//	the copy is available, or gone           the instance is not wanted any more; the source's node deletes it
//	the source has another active replica    the copy is deleted, too: nothing is left of it

// copyable checks the share that another one is to be copied from.
func (tx *Tx) copyable(s *cairn.Share) error {
	if err := checkID(cairn.KindSnapshot, s.Source); err != nil {
		return err
	}
	origin, err := tx.admit(s.CopyOf, cairn.TaskSnapshot)
	switch {
	case err != nil:
		return err
	case tx.Snapshot(s.Source) != nil || first(tx.InstancesOf(s.Source)) != nil:
		return cause(cairn.ErrExists, "snapshot %s: that identifier is taken", s.Source)
	case origin.Project != s.Project:
		return cause(cairn.ErrInvalid, "share %s: %s belongs to another project", s.Name, origin.Ref())
	case origin.Format != s.Format:
		return cause(cairn.ErrInvalid, "share %s: %s has another format", s.Name, origin.Ref())
	case s.Size < origin.Size:
		return cause(cairn.ErrInvalid, "share %s: %s is smaller than %s, which has %s", s.Name, cairn.FormatSize(s.Size), origin.Ref(), cairn.FormatSize(origin.Size))
	}
	return tx.checkSnapshots(origin)
}

// cutFor has the snapshot cut that the share is copied from, and returns the replica that has it.
func (tx *Tx) cutFor(s *cairn.Share, to cairn.PoolID) (cairn.ReplicaID, error) {
	origin := tx.Share(s.CopyOf)
	active := tx.Replica(origin.Active)
	if active.Pool != to || slices.Contains(tx.Pool(to).Capabilities, cairn.CapLinkedClone) {
		if err := tx.streams(s, origin.Ref().String(), active, to); err != nil {
			return "", err
		}
	}
	put(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: s.Source, Replica: active.ID, Want: cairn.Present, Have: cairn.Absent})
	tx.wantOf(active, nil)
	return active.ID, nil
}

// settleUnlisted takes over what a report says of a snapshot that a copy is made from.
func (r *report) settleUnlisted(old *cairn.SnapshotInstance, have *SnapshotHave) {
	if old.Want != cairn.Present && have.Have == cairn.Absent && have.Fault.Healthy() {
		remove(r.Tx, r.instances, instanceKey(old.Snapshot, old.Replica))
		return
	}
	row := *old
	row.Have, row.Fault = have.Have, r.since(old.Fault, have.Fault)
	put(r.Tx, r.instances, &row)
	for clone := range r.SharesFrom(old.Snapshot) {
		r.wake(clone.ID)
	}
}

// endCopy lets go of the snapshot that the share was copied from.
func (tx *Tx) endCopy(s *cairn.Share) {
	if s.CopyOf == "" {
		return
	}
	for _, i := range slices.Collect(tx.InstancesOf(s.Source)) {
		if i.Want != cairn.Absent {
			row := *i
			row.Want = cairn.Absent
			put(tx, tx.instances, &row)
			tx.wantOf(tx.Replica(i.Replica), nil)
		}
	}
}

// abandonCopies deletes the shares that are being copied from a replica which is active no more. It may have been cut elsewhere what
// it was asked for, and no point in time is cut twice.
func (tx *Tx) abandonCopies(origin *cairn.Share, active *cairn.Replica) {
	for _, i := range slices.Collect(tx.InstancesOn(active.ID)) {
		if tx.Snapshot(i.Snapshot) != nil {
			continue
		}
		for _, clone := range slices.Collect(tx.SharesFrom(i.Snapshot)) {
			if clone.Status != cairn.StatusCreating {
				continue
			}
			row := *clone
			row.Status, row.Group = cairn.StatusDeleting, ""
			put(tx, tx.shares, &row)
			tx.want(row.ID, func(w *cairn.ReplicaWant) { w.Presence, w.Keep = cairn.Absent, cairn.Keep{} })
			tx.event("share.copy_failed", row.Project, row.Ref(), row.Name, origin.Name, tx.Node(active.Node).Name)
		}
	}
}

// uncut returns a share that waits for the snapshot that it is copied from, or nil.
func (tx *Tx) uncut(origin *cairn.Share) *cairn.Share {
	for i := range tx.InstancesOn(origin.Active) {
		if clone := first(tx.SharesFrom(i.Snapshot)); clone != nil && clone.CopyOf != "" && clone.Status == cairn.StatusCreating && i.Have != cairn.Present {
			return clone
		}
	}
	return nil
}

// copying refuses what would take away, or change, what a share is being copied from.
func (v *View) copying(origin, clone *cairn.Share) error {
	return cause(cairn.ErrInUse, "%s: %s is being copied from it; try again when that is available", origin.Ref(), clone.Ref())
}
