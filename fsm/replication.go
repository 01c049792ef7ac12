package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// MaxReplicas bounds the copies of a share.
const MaxReplicas = 8

// AddReplica gives a share another copy, which the active one feeds. Snapshots that exist travel along.
type AddReplica struct {
	Share   cairn.ShareID
	Replica Placement
}

// RemoveReplica takes a copy away that is not active. Without Force it is refused while the replica holds what no other one
// has. With Force the row goes at once if its node is down: the object is deleted when the node comes back as an orphan
// that an operator finds in its log.
type RemoveReplica struct {
	Replica cairn.ReplicaID
	Force   bool
}

// ResyncReplica has a standby look at once instead of at the end of its interval. A corrupt standby is copied again in full.
type ResyncReplica struct{ Replica cairn.ReplicaID }

func (*AddReplica) op() Op           { return OpAddReplica }
func (c *AddReplica) target() string { return "share/" + string(c.Share) + "/replica" }

func (*RemoveReplica) op() Op           { return OpRemoveReplica }
func (c *RemoveReplica) target() string { return "replica/" + string(c.Replica) }

func (*ResyncReplica) op() Op           { return OpResyncReplica }
func (c *ResyncReplica) target() string { return "replica/" + string(c.Replica) }

func (c *AddReplica) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindReplica, c.Replica.ID); err != nil {
		return "", err
	}
	share, err := tx.admit(c.Share, cairn.TaskAddReplica)
	if err != nil {
		return "", err
	}
	copies := slices.Collect(tx.ReplicasOf(c.Share))
	switch {
	case !tx.OffersReplicas(tx.Type(share.Type)):
		return "", cause(cairn.ErrNotSupported, "%s: type %s does not offer replicas", share.Ref(), share.Type)
	case len(copies) >= MaxReplicas:
		return "", cause(cairn.ErrPrecondition, "%s: already has %d replicas", share.Ref(), len(copies))
	case tx.Move(c.Share).Running() && tx.Exchange(copies[0], copies[len(copies)-1]):
		return "", cause(cairn.ErrBusy, "%s: is moving to a pool with another driver; add the replica after the move", share.Ref())
	}
	if err := tx.addStandby(share, c.Replica, nil); err != nil {
		return "", err
	}
	tx.event("replica.adding", share.Project, cairn.Ref{Kind: cairn.KindReplica, ID: string(c.Replica.ID)}, share.Name, tx.labelOf(c.Replica.Pool))
	return string(c.Replica.ID), nil
}

// addStandby makes the row of another copy: one more, or one that is to be there instead of another one.
func (tx *Tx) addStandby(share *cairn.Share, where Placement, instead *cairn.Replica) error {
	row := &cairn.Replica{
		Role: cairn.RoleStandby, State: cairn.ReplicaOutOfSync, Epoch: tx.Replica(share.Active).Epoch,
		Want: cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size},
	}
	if err := tx.placeReplica(share, where, row, instead); err != nil {
		return err
	}
	for snap := range tx.SnapshotsOf(share.ID) {
		if !snap.Diverged && snap.Status != cairn.StatusDeleting {
			put(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: snap.ID, Replica: row.ID, Want: cairn.Present, Have: cairn.Absent})
		}
	}
	return nil
}

func (c *RemoveReplica) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	if row == nil {
		return "", missing(cairn.KindReplica, c.Replica)
	}
	share, away := tx.Share(row.Share), tx.Node(row.Node).State == cairn.NodeDown
	switch {
	case share.Active == c.Replica:
		return "", cause(cairn.ErrPrecondition, "%s: is the active replica of %s; promote another one first, or delete the share", row.Ref(), share.Ref())
	case tx.promotes(row):
		return "", tx.busy(share, tx.Task(share.ID))
	case c.Force && away:
		tx.forget(share, row)
		return string(c.Replica), nil
	case row.Want.Presence != cairn.Present:
		return string(c.Replica), nil
	case tx.moving(row):
		return "", cairn.CauseMoving.Wrap(cause(cairn.ErrBusy, "%s: %s is moving to or from it; wait for the move, or cancel it", row.Ref(), share.Ref()),
			share.Ref(), share.Project)
	case !c.Force:
		if err := tx.holdsNothingAlone(share, row); err != nil {
			return "", err
		}
	}
	return string(c.Replica), tx.remove(share, row)
}

// holdsNothingAlone refuses to take a replica away that has what no other one has.
func (v *View) holdsNothingAlone(share *cairn.Share, row *cairn.Replica) error {
	if v.holdsDiverged(row) {
		return cairn.CauseDiverged.Wrap(cause(cairn.ErrInUse, "%s: has data of %s that no other replica has; copy what you need from its diverged snapshots, and delete them", row.Ref(), share.Ref()),
			share.Ref(), share.Project)
	}
	if !v.comparing(share) {
		return nil
	}
	for snap := range v.SnapshotsOf(share.ID) {
		if v.holds(row.ID, snap.ID) && !v.holds(share.Active, snap.ID) {
			return cause(cairn.ErrInUse, "%s: may have the only copy of snapshot %s; wait until %s is served again", row.Ref(), snap.Name, share.Ref())
		}
	}
	return nil
}

// remove wants a standby away, unless a share is being made from it.
func (tx *Tx) remove(share *cairn.Share, row *cairn.Replica) error {
	if clone := tx.cloningFrom(row); clone != nil {
		return cause(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", row.Ref(), clone.Ref())
	}
	tx.retire(share, row)
	return nil
}

// cloningFrom returns a share that is being created from a snapshot on the replica, or nil.
func (v *View) cloningFrom(r *cairn.Replica) *cairn.Share {
	for i := range v.InstancesOn(r.ID) {
		for clone := range v.SharesFrom(i.Snapshot) {
			if clone.Status == cairn.StatusCreating && v.Replica(clone.Active).Want.SourceReplica == r.ID {
				return clone
			}
		}
	}
	return nil
}

// holdsDiverged reports whether the replica has, or may have, what no other one has.
func (v *View) holdsDiverged(r *cairn.Replica) bool {
	if r.Want.Keep != (cairn.Keep{}) {
		return true
	}
	for i := range v.InstancesOn(r.ID) {
		if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged && v.onlyCopy(i) {
			return true
		}
	}
	return false
}

// onlyCopy reports whether no other replica has, or is to have, the snapshot.
func (v *View) onlyCopy(of *cairn.SnapshotInstance) bool {
	for i := range v.InstancesOf(of.Snapshot) {
		if i.Replica != of.Replica && i.Want == cairn.Present {
			return false
		}
	}
	return true
}

// retire wants a standby away: it counts for nothing from now on.
func (tx *Tx) retire(share *cairn.Share, old *cairn.Replica) {
	for _, i := range slices.Collect(tx.InstancesOn(old.ID)) {
		if snap := tx.Snapshot(i.Snapshot); snap != nil && snap.Status == cairn.StatusAvailable && tx.onlyCopy(i) {
			tx.discard(snap, cairn.Absent)
			tx.event("snapshot.deleting/last", snap.Project, snap.Ref(), snap.Name)
		}
		wanted := *i
		wanted.Want = cairn.Absent
		put(tx, tx.instances, &wanted)
	}
	row := *old
	row.State = cairn.ReplicaOutOfSync
	row.Want.Presence, row.Want.Keep = cairn.Absent, cairn.Keep{}
	row.Generation++
	put(tx, tx.replicas, &row)
	tx.event("replica.removing", share.Project, row.Ref(), share.Name, tx.poolLabel(tx.Pool(row.Pool)))
	tx.settleSnapshots(share)
	tx.settleResize(share.ID)
}

// forget removes a standby's row.
func (tx *Tx) forget(share *cairn.Share, row *cairn.Replica) {
	tx.dropReplica(share, row)
	tx.eventOf(share.ID, "replica.removed", share.Project, row.Ref(), share.Name, tx.poolLabel(tx.Pool(row.Pool)))
	tx.without(share)
}

// without settles what had to wait for a replica that is gone.
func (tx *Tx) without(share *cairn.Share) {
	if tx.bury(share) {
		return
	}
	tx.compare(share.ID)
	tx.settleSnapshots(share)
	tx.settleResize(share.ID)
	tx.closeBin(share.ID)
}

// bury removes a share that is being deleted once nothing of it is left.
func (tx *Tx) bury(share *cairn.Share) bool {
	if share.Status != cairn.StatusDeleting {
		return false
	}
	for r := range tx.ReplicasOf(share.ID) {
		if r.Have.Presence == cairn.Present || !r.Settled() {
			return false
		}
	}
	active := tx.Replica(share.Active)
	tx.dropShare(share)
	if share.Bin.Closed { // users have been told long ago
		return true
	}
	if active.Have.Presence == cairn.Released {
		tx.event("share.unmanaged", share.Project, share.Ref(), share.Name, active.Want.Release)
	} else {
		tx.event("share.deleted", share.Project, share.Ref(), share.Name)
	}
	return true
}

func (c *ResyncReplica) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	switch {
	case row == nil:
		return "", missing(cairn.KindReplica, c.Replica)
	case row.Role != cairn.RoleStandby:
		return "", cause(cairn.ErrPrecondition, "%s: is the active replica, which the others follow", row.Ref())
	case row.Want.Presence != cairn.Present:
		return "", cause(cairn.ErrPrecondition, "%s: is being removed", row.Ref())
	}
	if tx.knows(corruptVersion) {
		for _, r := range []*cairn.Replica{row, tx.Replica(tx.Share(row.Share).Active)} {
			if node := tx.Node(r.Node); node.State != cairn.NodeUp {
				return "", cause(cairn.ErrPrecondition, "%s: cannot be updated, because node %s is down; it resumes when the node is back", row.Ref(), node.Name)
			}
		}
	}
	if !row.Corrupt.Healthy() {
		return string(c.Replica), tx.discardCorrupt(row)
	}
	tx.wantOf(row, nil)
	return string(c.Replica), nil
}
