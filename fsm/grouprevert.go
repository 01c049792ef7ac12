package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// RevertGroup reverts all members of a group to a group snapshot, or none of them. Tasks holds the
// IDs of the members' tasks, in the order of the group snapshot.
type RevertGroup struct {
	Snapshot cairn.GroupSnapshotID
	Tasks    []cairn.TaskID
	// Delete lists the members' snapshots that the revert may delete.
	Delete []cairn.SnapshotID `since:"8"`
}

func (*RevertGroup) opCode() Op                  { return OpRevertGroup }
func (c *RevertGroup) idempotencyTarget() string { return "groupsnapshot/" + string(c.Snapshot) }

func (c *RevertGroup) apply(tx *Tx) (string, error) {
	groupSnap := tx.GroupSnapshot(c.Snapshot)
	switch {
	case groupSnap == nil:
		return "", notFoundError(cairn.KindGroupSnapshot, c.Snapshot)
	case groupSnap.State != cairn.GroupSnapshotAvailable:
		return "", wrapf(cairn.ErrPrecondition, "%s: is %s, not available", tx.GroupSnapshotRef(groupSnap), groupSnap.State)
	case len(groupSnap.Snapshots) == 0:
		return "", wrapf(cairn.ErrPrecondition, "%s: has no members", tx.GroupSnapshotRef(groupSnap))
	case len(c.Tasks) != len(groupSnap.Snapshots):
		return "", wrapf(cairn.ErrInvalid, "%s: %d tasks for %d members", tx.GroupSnapshotRef(groupSnap), len(c.Tasks), len(groupSnap.Snapshots))
	}
	var targets []*cairn.Snapshot
	for i, id := range groupSnap.Snapshots {
		snap := tx.Snapshot(id)
		if snap == nil || snap.GroupSnapshot != groupSnap.ID {
			return "", wrapf(cairn.ErrPrecondition, "%s: the snapshot of a member was lost; revert the other members one by one", tx.GroupSnapshotRef(groupSnap))
		}
		if share := tx.Share(snap.Share); share.Group != groupSnap.Group {
			return "", wrapf(cairn.ErrPrecondition, "%s: is no longer in group %s; add it again, or revert the members one by one", share.Ref(), tx.Group(groupSnap.Group).Name)
		}
		if err := (&RevertShare{ID: snap.Share, Snapshot: id, Task: c.Tasks[i]}).startTask(tx); err != nil {
			return "", err
		}
		if tx.hasVersion(checkedRevertVersion) {
			task := *tx.Task(snap.Share)
			task.Group = groupSnap.Group
			putRow(tx, tx.tasks, &task)
		}
		targets = append(targets, snap)
	}
	for share := range tx.Members(groupSnap.Group) {
		if !slices.ContainsFunc(targets, func(s *cairn.Snapshot) bool { return s.Share == share.ID }) {
			return "", wrapf(cairn.ErrPrecondition, "%s: joined the group later and is not in snapshot %s; remove it from the group first", share.Ref(), groupSnap.Name)
		}
	}
	isConfirmed := func(s *cairn.Snapshot) bool { return slices.Contains(c.Delete, s.ID) }
	if err := tx.confirmRevertDeletions(tx.Group(groupSnap.Group).Ref(), groupSnap.Group, targets, isConfirmed); err != nil {
		return "", err
	}
	return string(groupSnap.Group), nil
}

// GroupFailoverTarget returns the share's snapshot in the newest group snapshot if the group has the
// policy GroupFailoverSnapshot, and "" otherwise. No newer group snapshot can be taken while a
// member is unavailable, so members that fail together resume from the same group snapshot.
func (v *View) GroupFailoverTarget(share *cairn.Share) (target cairn.SnapshotID) {
	if g := v.Group(share.Group); g == nil || g.Failover != cairn.GroupFailoverSnapshot {
		return ""
	}
	newest := new(cairn.GroupSnapshot)
	for gs := range v.GroupSnapshots(share.Group) {
		if gs.State != cairn.GroupSnapshotAvailable || gs.Compare(newest) <= 0 {
			continue
		}
		newest, target = gs, ""
		for _, id := range gs.Snapshots {
			if snap := v.Snapshot(id); snap != nil && snap.Share == share.ID && snap.GroupSnapshot == gs.ID && !snap.Diverged {
				target = id
			}
		}
	}
	return target
}
