package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// RevertGroup takes all members of a group back to one of its snapshots, or none. Tasks are the identifiers of their tasks, in the order of the
// group snapshot.
type RevertGroup struct {
	Snapshot cairn.GroupSnapshotID
	Tasks    []cairn.TaskID
}

func (*RevertGroup) op() Op           { return OpRevertGroup }
func (c *RevertGroup) target() string { return "groupsnapshot/" + string(c.Snapshot) }

func (c *RevertGroup) apply(tx *Tx) (string, error) {
	of := tx.GroupSnapshot(c.Snapshot)
	switch {
	case of == nil:
		return "", missing(cairn.KindGroupSnapshot, c.Snapshot)
	case of.State != cairn.GroupSnapshotAvailable:
		return "", cause(cairn.ErrPrecondition, "%s: is %s, not available", tx.GroupSnapshotRef(of), of.State)
	case len(c.Tasks) != len(of.Snapshots):
		return "", cause(cairn.ErrInvalid, "%s: %d tasks for %d members", tx.GroupSnapshotRef(of), len(c.Tasks), len(of.Snapshots))
	}
	var reverted []cairn.ShareID
	for i, id := range of.Snapshots {
		snap := tx.Snapshot(id)
		if snap == nil || snap.GroupSnapshot != of.ID {
			return "", cause(cairn.ErrPrecondition, "%s: the snapshot of a member was lost; revert the other members one by one", tx.GroupSnapshotRef(of))
		}
		if share := tx.Share(snap.Share); share.Group != of.Group {
			return "", cause(cairn.ErrPrecondition, "%s: is no longer in group %s; add it again, or revert the members one by one", share.Ref(), tx.Group(of.Group).Name)
		}
		if _, err := (&RevertShare{ID: snap.Share, Snapshot: id, Task: c.Tasks[i]}).apply(tx); err != nil {
			return "", err
		}
		if tx.knows(checkedRevertVersion) {
			task := *tx.Task(snap.Share)
			task.Group = of.Group
			put(tx, tx.tasks, &task)
		}
		reverted = append(reverted, snap.Share)
	}
	for share := range tx.Members(of.Group) {
		if !slices.Contains(reverted, share.ID) {
			return "", cause(cairn.ErrPrecondition, "%s: joined the group later and is not in snapshot %s; remove it from the group first", share.Ref(), of.Name)
		}
	}
	return string(of.Group), nil
}
