package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// cloneOperation needs no lock, because that of a creation covers the new share.
func cloneOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskClone,
		Runner:    RunByReplicas,
		Steps:     []string{"creating_from_snapshot"},
		Activity:  "creating",
		Outcome:   "available",
		requests:  []Command{&CreateFromSnapshot{}, &CreateShare{}, &CreateFencedShare{}, &CreateGroupFrom{}},
		succeeds:  "the share is available",
		noReturn:  "none",
		effect:    ignoresLocks,
		lock:      noLock(),
		progress:  (*View).creationProgress,
		describe:  (*View).describeCreation,
		waitsFor:  (*View).waitsForCloneOrSource,
		permanent: permanentFaults{faultsThatNeedUser(), "is blocked"},
		abort:     (*Tx).endTask,
		cancel:    cancelByRequest("yes; the share is deleted", (*View).undoCreation),
		failover:  failoverReaction{text: "continues on a mirror or from another copy of the snapshot, or is blocked; a failover of its source deletes a direct copy"},
	}
}

func (v *View) waitsForCloneOrSource(t *cairn.Task) string {
	active := v.Replica(v.Share(t.Share).Active)
	if active.Have.Presence != cairn.Present {
		return v.nameNodesOf(active, v.Replica(active.Want.SourceReplica))
	}
	return v.waitsForServingReplicas(t)
}

// CreateFromSnapshot creates a share from a snapshot. If From is empty, the share is cloned in a
// pool that has the snapshot. Otherwise the replica From sends the snapshot to another pool. Until
// the share is available, the snapshot cannot be deleted or unmanaged, and From can be removed only
// together with its node.
type CreateFromSnapshot struct {
	// Create describes the new share. Despite the field's type, the share does not have to use
	// fencing.
	Create CreateFencedShare
	From   cairn.ReplicaID
}

func (*CreateFromSnapshot) opCode() Op                  { return OpCreateFromSnapshot }
func (c *CreateFromSnapshot) idempotencyTarget() string { return c.Create.idempotencyTarget() }

func (c *CreateFromSnapshot) apply(tx *Tx) (string, error) {
	if c.Create.Create.Share.Source == "" {
		return "", wrapf(cairn.ErrInvalid, "%s %s: has no source snapshot", c.Create.Create.Share.Ref().Kind, c.Create.Create.Share.Name)
	}
	if c.From != "" && c.Create.Create.Share.CopyOf != "" {
		return "", wrapf(cairn.ErrInvalid, "%s %s: a copy always comes from the active replica, so no source replica may be named", c.Create.Create.Share.Ref().Kind, c.Create.Create.Share.Name)
	}
	if c.From != "" {
		if err := checkID(cairn.KindReplica, c.From); err != nil {
			return "", err
		}
	}
	return c.Create.createFencedShare(tx, c.From)
}

// checkCanSendSnapshot returns an error unless the replica can send the source snapshot of s to the
// pool.
func (tx *Tx) checkCanSendSnapshot(s *cairn.Share, from cairn.ReplicaID, to cairn.PoolID) error {
	source := tx.Replica(from)
	if source == nil {
		return notFoundError(cairn.KindReplica, from)
	}
	if i := tx.Instance(s.Source, from); i == nil || i.Have != cairn.Present || i.Want != cairn.Present {
		return wrapf(cairn.ErrPrecondition, "%s %s: %s does not have snapshot %s", s.Ref().Kind, s.Name, source.Ref(), s.Source)
	}
	return tx.checkCanStreamToPool(s, "snapshot "+string(s.Source), source, to)
}

// checkCanStreamToPool returns an error unless the source replica can stream the data for s to the
// pool. sourceName names that data in error messages.
func (tx *Tx) checkCanStreamToPool(s *cairn.Share, sourceName string, source *cairn.Replica, to cairn.PoolID) error {
	pool := tx.Pool(to)
	if pool == nil {
		return notFoundError(cairn.KindPool, to)
	}
	sourcePool := tx.Pool(source.Pool)
	switch node := tx.Node(source.Node); {
	case node.State != cairn.NodeUp:
		return wrapf(cairn.ErrPrecondition, "%s %s: node %s, which has %s, is %s", s.Ref().Kind, s.Name, node.Name, sourceName, node.State)
	case sourcePool.Driver != pool.Driver:
		return wrapf(cairn.ErrNotSupported, "%s %s: %s is in pool %s, whose driver %s cannot send it to pool %s with driver %s",
			s.Ref().Kind, s.Name, sourceName, tx.poolLabel(sourcePool), sourcePool.Driver, tx.poolLabel(pool), pool.Driver)
	}
	for _, p := range []*cairn.Pool{sourcePool, pool} {
		if !slices.Contains(p.Capabilities, cairn.CapReplicate) {
			return wrapf(cairn.ErrNotSupported, "pool %s: does not support %s", tx.poolLabel(p), cairn.CapReplicate)
		}
	}
	return nil
}

// A direct copy of a share is created from a temporary snapshot. That snapshot has an instance on
// the source's active replica but no snapshot row, so it appears in no list, counts against no
// quota, and needs no deletion by a user. The rows determine each step:
//
//	instance is desired but absent       the source's node takes the snapshot; the copy waits
//	instance is present                  the copy's node clones or receives the snapshot
//	copy is available or removed         the source's node deletes the snapshot
//	source has a new active replica      the incomplete copy is deleted

// checkCopySource returns an error unless s can be copied from the share s.CopyOf.
func (tx *Tx) checkCopySource(s *cairn.Share) error {
	if err := checkID(cairn.KindSnapshot, s.Source); err != nil {
		return err
	}
	origin, err := tx.shareIfTaskCanStart(s.CopyOf, cairn.TaskSnapshot)
	switch {
	case err != nil:
		return err
	case tx.Snapshot(s.Source) != nil || firstRow(tx.InstancesOf(s.Source)) != nil:
		return wrapf(cairn.ErrExists, "snapshot %s: that identifier is taken", s.Source)
	case origin.Project != s.Project:
		return wrapf(cairn.ErrInvalid, "%s %s: %s belongs to another project", s.Ref().Kind, s.Name, origin.Ref())
	case origin.IsIncomplete():
		return checkComplete(origin)
	case origin.Format != s.Format:
		return wrapf(cairn.ErrInvalid, "%s %s: %s has another format", s.Ref().Kind, s.Name, origin.Ref())
	case s.Size < origin.Size:
		return wrapf(cairn.ErrInvalid, "%s %s: %s is smaller than %s, which has %s", s.Ref().Kind, s.Name, cairn.FormatSize(s.Size), origin.Ref(), cairn.FormatSize(origin.Size))
	}
	return tx.checkSnapshotsSupported(origin)
}

// requestSnapshotForShareCopy requests the temporary snapshot that s is copied from, and returns
// the replica that will take it.
func (tx *Tx) requestSnapshotForShareCopy(s *cairn.Share, to cairn.PoolID) (cairn.ReplicaID, error) {
	origin := tx.Share(s.CopyOf)
	active := tx.Replica(origin.Active)
	if active.Pool != to || slices.Contains(tx.Pool(to).Capabilities, cairn.CapLinkedClone) {
		if err := tx.checkCanStreamToPool(s, origin.Ref().String(), active, to); err != nil {
			return "", err
		}
	}
	putRow(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: s.Source, Replica: active.ID, Want: cairn.Present, Have: cairn.Absent})
	tx.updateDesiredState(active, nil)
	tx.requestSnapshotOnMirrors(origin, s.Source)
	return active.ID, nil
}

// recordTemporarySnapshotState applies the reported state of the temporary snapshot of a share
// copy.
func (r *report) recordTemporarySnapshotState(old *cairn.SnapshotInstance, have *SnapshotHave) {
	if old.Want != cairn.Present && have.Have == cairn.Absent && have.Fault.Healthy() {
		removeRow(r.Tx, r.instances, instanceKey(old.Snapshot, old.Replica))
		return
	}
	row := *old
	row.Have, row.Fault = have.Have, r.mergeFault(old.Fault, have.Fault)
	putRow(r.Tx, r.instances, &row)
	for clone := range r.SharesFrom(old.Snapshot) {
		r.notifyReplicaReconcilers(clone.ID)
	}
}

// deleteTemporaryCopySnapshot requests deletion of the temporary snapshot that s was copied from,
// if any.
func (tx *Tx) deleteTemporaryCopySnapshot(s *cairn.Share) {
	if s.CopyOf == "" {
		return
	}
	for _, i := range slices.Collect(tx.InstancesOf(s.Source)) {
		if i.Want != cairn.Absent {
			row := *i
			row.Want = cairn.Absent
			putRow(tx, tx.instances, &row)
			tx.updateDesiredState(tx.Replica(i.Replica), nil)
		}
	}
}

// deleteIncompleteCopies deletes the unfinished copies of a share, because their source replica is
// losing the active role or being removed. The copies cannot continue from another replica: the
// source may already have taken the temporary snapshot, and no snapshot is ever taken twice.
func (tx *Tx) deleteIncompleteCopies(origin *cairn.Share, active *cairn.Replica) {
	if active.ID != origin.Active && tx.hasVersion(ChecksumsVersion) {
		return // No copy depends on the snapshot of a mirror.
	}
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
			putRow(tx, tx.shares, &row)
			tx.deleting = append(tx.deleting, row.ID)
			tx.failCloneTasks(&row, origin.Ref().String()+" left node "+tx.Node(active.Node).Name+" before its data was copied; clone it again")
			tx.updateAllDesiredStates(row.ID, func(w *cairn.ReplicaWant) { w.Presence, w.Keep = cairn.Absent, cairn.Divergence{} })
			tx.emitEvent("share.copy_failed", row.Project, row.Ref(), row.Name, origin.Name, tx.Node(active.Node).Name)
		}
	}
}

// failCloneTasks fails the tasks of a clone for a reason that cannot be derived from the rows later.
func (tx *Tx) failCloneTasks(clone *cairn.Share, why string) {
	if !tx.hasVersion(HealingVersion) {
		return
	}
	key := runningTaskKey(&cairn.Task{Kind: cairn.TaskClone, Share: clone.ID})
	for _, task := range slices.Collect(scanIndex(tx.running, runningByOwner, key)) {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultNodeDown, Message: why, At: tx.meta.At})
	}
}

// findCopyAwaitingSnapshot returns a share that is being copied from the share "origin" and still
// waits for its temporary snapshot, or nil.
func (tx *Tx) findCopyAwaitingSnapshot(origin *cairn.Share) *cairn.Share {
	for i := range tx.InstancesOn(origin.Active) {
		if clone := firstRow(tx.SharesFrom(i.Snapshot)); clone != nil && clone.CopyOf != "" && clone.Status == cairn.StatusCreating && i.Have != cairn.Present {
			return clone
		}
	}
	return nil
}

// copyInProgressError returns the error that rejects deleting or changing the share "origin" while
// the share "clone" is being copied from it.
func (v *View) copyInProgressError(origin, clone *cairn.Share) error {
	return wrapf(cairn.ErrInUse, "%s: %s is being copied from it; try again when that is available", origin.Ref(), clone.Ref())
}

func (*CreateFromSnapshot) task(tx *Tx, id string) taskSpec {
	return tx.taskForShareCreation(cairn.ShareID(id))
}

func (*CreateGroupFrom) task(tx *Tx, id string) taskSpec {
	return tx.newGroupTaskSpec(cairn.TaskClone, cairn.GroupID(id), tx.taskForShareCreation)
}
