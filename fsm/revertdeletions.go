package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// A revert retains the snapshots that are newer than its target, unless the share has a replica in
// a pool with a linear history. Such a pool could no longer send them to another replica, so the
// revert deletes them. Any replica counts, because it has to revert if it takes over meanwhile.
//
// The request must confirm each deletion. The deletions start when the revert commits, so a revert
// that is aborted in its check phase deletes nothing.

// maxListedSnapshots limits the snapshots that an error message names. Its cause lists all.
const maxListedSnapshots = 5

// SnapshotsDeletedByRevert returns the snapshots of the target's share that a revert to the target
// has to delete, oldest first.
func (v *View) SnapshotsDeletedByRevert(target *cairn.Snapshot) (newer []*cairn.Snapshot) {
	isLinear := false
	for r := range v.ReplicasOf(target.Share) {
		isLinear = isLinear || v.Pool(r.Pool).HasLinearHistory()
	}
	if !isLinear {
		return nil
	}
	for s := range v.SnapshotsOf(target.Share) {
		if s.Order > target.Order && !s.Diverged && s.Status != cairn.StatusDeleting {
			newer = append(newer, s)
		}
	}
	return newer
}

// planRevertDeletions returns the snapshots that a revert to the targets deletes, or an error if
// one of them must not be deleted. The group is "" unless the revert is that of a group, which
// deletes the group's newer snapshots with all their members.
func (tx *Tx) planRevertDeletions(group cairn.GroupID, targets ...*cairn.Snapshot) ([]*cairn.Snapshot, error) {
	var all []*cairn.Snapshot
	seen := make(map[cairn.SnapshotID]bool)
	for _, target := range targets {
		for _, newer := range tx.SnapshotsDeletedByRevert(target) {
			together := []cairn.SnapshotID{newer.ID}
			var err error
			if groupSnap := tx.GroupSnapshot(newer.GroupSnapshot); groupSnap != nil && groupSnap.Group == group {
				together = groupSnap.Snapshots
			} else {
				err = tx.checkNotInGroupSnapshot(newer)
			}
			for _, id := range together {
				if snap := tx.Snapshot(id); err == nil && snap != nil && !seen[id] {
					all, seen[id], err = append(all, snap), true, tx.checkSnapshotHasNoDependents(snap)
				}
			}
			if err != nil {
				return nil, fmt.Errorf("%s: cannot be reverted to snapshot %s without deleting %w", tx.Share(target.Share).Ref(), target.Name, err)
			}
		}
	}
	return all, nil
}

// checkSnapshotHasNoDependents returns an error if a lock, clients or other shares need the
// snapshot. It is stricter than DeleteSnapshot, whose caller has chosen the snapshot.
func (tx *Tx) checkSnapshotHasNoDependents(snap *cairn.Snapshot) error {
	if err := cmp.Or(tx.checkNotLocked(snap), tx.checkSnapshotUnused(snap)); err != nil {
		return err
	}
	if firstRow(tx.RulesOf(snap.Share, snap.ID)) != nil {
		return wrapf(cairn.ErrInUse, "%s: clients have access to it; remove its access rules first", snap.Ref())
	}
	for clone := range tx.SharesFrom(snap.ID) {
		switch {
		case !tx.isLinkedClone(clone, snap):
		case clone.Bin.At != 0:
			return wrapf(cairn.ErrInUse, "%s: its clone %s, which is in the recycle bin, depends on it", snap.Ref(), clone.Ref())
		default:
			return wrapf(cairn.ErrInUse, "%s: its clone %s depends on it", snap.Ref(), clone.Ref())
		}
	}
	return nil
}

// isLinkedClone reports whether a replica of the clone may depend on the snapshot in its pool.
func (v *View) isLinkedClone(clone *cairn.Share, snap *cairn.Snapshot) bool {
	for r := range v.ReplicasOf(clone.ID) {
		for source := range v.ReplicasOf(snap.Share) {
			if r.Pool == source.Pool && slices.Contains(v.Pool(r.Pool).Capabilities, cairn.CapLinkedClone) {
				return true
			}
		}
	}
	return false
}

// confirmRevertDeletions checks that the request confirms every snapshot that the reverts to the
// targets delete. It records the confirmation in the tasks, which must be running.
func (tx *Tx) confirmRevertDeletions(subject cairn.Ref, group cairn.GroupID, targets []*cairn.Snapshot, isConfirmed func(*cairn.Snapshot) bool) error {
	all, err := tx.planRevertDeletions(group, targets...)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(all, func(s *cairn.Snapshot) bool { return !isConfirmed(s) }) {
		return tx.unconfirmedDeletionsError(subject, all)
	}
	for _, target := range targets {
		if newer := tx.SnapshotsDeletedByRevert(target); len(newer) > 0 {
			task := *tx.Task(target.Share)
			task.DeleteThrough = newer[len(newer)-1].Order
			putRow(tx, tx.tasks, &task)
		}
	}
	return nil
}

func (tx *Tx) unconfirmedDeletionsError(subject cairn.Ref, all []*cairn.Snapshot) error {
	var ids, names []string
	for _, s := range all {
		ids, names = append(ids, string(s.ID)), append(names, tx.Share(s.Share).Name+"/"+s.Name)
	}
	list := strings.Join(names[:min(len(names), maxListedSnapshots)], ", ")
	if more := len(names) - maxListedSnapshots; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	err := wrapf(cairn.ErrPrecondition, "%s: a ZFS pool cannot retain newer snapshots, so the revert would delete %s", subject, list)
	return cairn.CauseRevertDeletes.Wrap(err, strings.Join(ids, " "), strings.Join(names, " "))
}

// deleteSnapshotsForRevert starts the confirmed deletions when the shares' reverts commit. It
// deletes nothing and returns an error if a snapshot has gained a dependent since the request.
func (tx *Tx) deleteSnapshotsForRevert(shares []*cairn.Share) error {
	var targets []*cairn.Snapshot
	for _, s := range shares {
		task := tx.Task(s.ID)
		target := tx.Snapshot(task.Snapshot)
		if target == nil {
			return fmt.Errorf("%s: %w", s.Ref(), notFoundError(cairn.KindSnapshot, task.Snapshot))
		}
		if newer := tx.SnapshotsDeletedByRevert(target); len(newer) > 0 && newer[len(newer)-1].Order > task.DeleteThrough {
			return tx.unconfirmedDeletionsError(s.Ref(), newer)
		}
		targets = append(targets, target)
	}
	all, err := tx.planRevertDeletions(tx.Task(shares[0].ID).Group, targets...)
	if err != nil {
		return err
	}
	return tx.withSavepoint(func() (err error) {
		for i := 0; i < len(all) && err == nil; i++ {
			if tx.GroupSnapshot(all[i].GroupSnapshot) != nil {
				_, err = (&DeleteGroupSnapshot{ID: all[i].GroupSnapshot}).apply(tx)
			} else {
				_, err = (&DeleteSnapshot{ID: all[i].ID}).apply(tx)
			}
		}
		return err
	})
}
