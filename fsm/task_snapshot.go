package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

func snapshotOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskSnapshot,
		Runner:    RunByReplicas,
		Steps:     []string{"creating"},
		Activity:  "creating",
		Outcome:   "available",
		requests:  []Command{&CreateSnapshot{}, &ManageSnapshot{}},
		succeeds:  "every replica in sync has it",
		noReturn:  "none",
		effect:    changesInPlace,
		lock:      noLock(),
		progress:  (*View).snapshotProgress,
		waitsFor:  (*View).waitsForSnapshotInstances,
		permanent: permanentFaults{[]cairn.FaultCode{cairn.FaultNoSpace, cairn.FaultUnsupport}, "fails, as it does if too few mirrors can take it; an adoption waits for space"},
		abort:     (*Tx).endTask,
		cancel:    cancelByRequest("yes; the snapshot is deleted, unless it was being adopted", (*View).undoSnapshot),
		failover:  failoverReaction{text: "fails unless the new active replica has it"},
	}
}

func deleteSnapshotOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskDeleteSnapshot,
		Runner:    RunByReplicas,
		Steps:     []string{"deleting"},
		Activity:  "deleting",
		Outcome:   "gone",
		requests:  []Command{&DeleteSnapshot{}, &UnmanageSnapshot{}, &DeleteGroupSnapshot{}},
		succeeds:  "it is deleted from all reachable replicas, or unmanaged",
		noReturn:  "the request",
		effect:    ignoresLocks,
		lock:      noLock(),
		isRemoval: true,
		progress:  (*View).snapshotDeletionProgress,
		describe:  (*View).describeDeletion,
		waitsFor:  (*View).waitsForSnapshotInstances,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no"},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func (v *View) snapshotProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	snap := v.Snapshot(cairn.SnapshotID(t.Subject))
	if snap == nil || snap.Status == cairn.StatusDeleting {
		return failedTaskState(cairn.FaultMissing, "was deleted before it was complete")
	}
	return runningTaskState(snap.Status, cmp.Or(snap.Fault, s.Fault)).succeedIf(snap.Status == cairn.StatusAvailable)
}

func (v *View) undoSnapshot(t *cairn.Task) Command {
	id := cairn.SnapshotID(t.Subject)
	if v.SnapshotOrigin(id) != "" {
		return &UnmanageSnapshot{ID: id}
	}
	return &DeleteSnapshot{ID: id}
}

func (v *View) snapshotDeletionProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	snap := v.Snapshot(cairn.SnapshotID(t.Subject))
	if snap == nil {
		return derivedTaskState{state: cairn.TaskSucceeded}
	}
	return runningTaskState(cairn.StatusDeleting, cmp.Or(snap.Fault, s.Fault))
}

func (v *View) waitsForSnapshotInstances(t *cairn.Task) string {
	return v.waitsForReplicas(t, func(r *cairn.Replica) bool {
		i := v.Instance(cairn.SnapshotID(t.Subject), r.ID)
		return i != nil && (i.Want != cairn.Present || i.Have != cairn.Present && r.State != cairn.ReplicaOutOfSync)
	})
}

// CreateSnapshot takes a snapshot of a share. It sets Project, Size, Status, Fault, Order, CreatedAt
// and LockedUntil of Snapshot. A name that is in use is rejected even for an identical request,
// because a new request means a new point in time.
type CreateSnapshot struct{ Snapshot cairn.Snapshot }

// DeleteSnapshot deletes a snapshot. It succeeds for a snapshot that is already being deleted.
type DeleteSnapshot struct{ ID cairn.SnapshotID }

// UpdateSnapshot changes the display name, description and metadata of a snapshot. A nil field is
// left unchanged.
type UpdateSnapshot struct {
	ID             cairn.SnapshotID
	DisplayName    *string
	Description    *string
	SetMetadata    map[string]string
	RemoveMetadata []string
}

func (*UpdateSnapshot) opCode() Op                  { return OpUpdateSnapshot }
func (c *UpdateSnapshot) idempotencyTarget() string { return "snapshot/" + string(c.ID) }

func (*CreateSnapshot) opCode() Op { return OpCreateSnapshot }
func (c *CreateSnapshot) idempotencyTarget() string {
	return "share/" + string(c.Snapshot.Share) + "/snapshot/" + c.Snapshot.Name
}

func (*DeleteSnapshot) opCode() Op                  { return OpDeleteSnapshot }
func (c *DeleteSnapshot) idempotencyTarget() string { return "snapshot/" + string(c.ID) }

func (c *CreateSnapshot) apply(tx *Tx) (string, error) {
	row := c.Snapshot
	if err := tx.checkSnapshot(&row); err != nil {
		return "", err
	}
	share, err := tx.checkCanCreateSnapshot(&row)
	if err != nil {
		return "", err
	}
	if err := tx.checkSnapshotsSupported(share); err != nil {
		return "", err
	}
	if err := checkComplete(share); err != nil {
		return "", err
	}
	// The lock of a schedule was checked when it was set, and that of a group snapshot already too.
	if err := tx.checkLockDuration(row.LockedFor); err != nil && !row.Scheduled && row.GroupSnapshot == "" {
		return "", err
	}
	if err := tx.addSnapshot(share, &row); err != nil {
		return "", err
	}
	tx.emitEvent("snapshot.creating", row.Project, row.Ref(), row.Name, share.Name)
	tx.emitLockEvent(&row)
	return string(row.ID), nil
}

// addSnapshot charges quota for a new snapshot, writes its row, and requests it on every replica.
func (tx *Tx) addSnapshot(share *cairn.Share, row *cairn.Snapshot) error {
	row.Creator = tx.meta.Creator
	if err := tx.chargeQuota(share, cairn.Limits{Snapshots: 1, SnapshotBytes: share.Size}); err != nil {
		return err
	}
	row.Project, row.Size, row.Status, row.Fault, row.CreatedAt = share.Project, share.Size, "", cairn.Fault{}, tx.meta.At
	row.Order, row.Diverged, row.Key = tx.nextSnapshotOrder(share.ID), false, share.Key
	tx.startLockOfNewSnapshot(row)
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusCreating); err != nil {
		return err
	}
	putRow(tx, tx.snapshots, row)
	for r := range tx.ReplicasOf(share.ID) {
		if r.Want.Presence != cairn.Present {
			continue
		}
		putRow(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: row.ID, Replica: r.ID, Want: cairn.Present, Have: cairn.Absent})
	}
	tx.updateAllDesiredStates(share.ID, nil)
	return nil
}

// checkCanCreateSnapshot returns the share of a new snapshot, or an error if the share cannot have
// a snapshot with that ID and name now.
func (tx *Tx) checkCanCreateSnapshot(row *cairn.Snapshot) (*cairn.Share, error) {
	share, err := tx.shareIfTaskCanStart(row.Share, cairn.TaskSnapshot)
	switch {
	case err != nil:
		return nil, err
	case !tx.Type(share.Type).Snapshots:
		return nil, wrapf(cairn.ErrNotSupported, "%s: type %s does not offer snapshots", share.Ref(), share.Type)
	case tx.Snapshot(row.ID) != nil:
		return nil, wrapf(cairn.ErrExists, "snapshot %s: that identifier is taken", row.ID)
	case row.GroupSnapshot != "" && !tx.isInNewGroupSnapshot(row):
		return nil, wrapf(cairn.ErrInvalid, "snapshot %s: group snapshot %s has none of that identifier", row.ID, row.GroupSnapshot)
	case tx.SnapshotByName(share.ID, row.Name) != nil:
		return nil, wrapf(cairn.ErrExists, "%s: has a snapshot %s", share.Ref(), row.Name)
	}
	return share, nil
}

func (tx *Tx) checkSnapshot(s *cairn.Snapshot) error {
	if err := checkID(cairn.KindSnapshot, s.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("snapshot", s.Name); err != nil {
		return err
	}
	return tx.checkDetails(s.DisplayName, s.Description, s.Metadata, s.Annotations)
}

func (c *UpdateSnapshot) apply(tx *Tx) (string, error) {
	old := tx.Snapshot(c.ID)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindSnapshot, c.ID)
	case old.Status == cairn.StatusDeleting:
		return "", wrapf(cairn.ErrPrecondition, "%s: is being deleted", old.Ref())
	}
	row := *old
	row.DisplayName, row.Description = cmp.Or(c.DisplayName, old.DisplayName), *cmp.Or(c.Description, &old.Description)
	row.Metadata = updatedPairs(old.Metadata, c.SetMetadata, c.RemoveMetadata)
	putRow(tx, tx.snapshots, &row)
	return string(c.ID), tx.checkDetails(row.DisplayName, row.Description, row.Metadata, nil)
}

// nextSnapshotOrder returns the Order for the share's next snapshot.
func (tx *Tx) nextSnapshotOrder(id cairn.ShareID) uint64 {
	if last := asRow[cairn.Snapshot](tx.snapshots.raw.lastInIndex(snapshotsByOrder, string(id))); last != nil {
		return last.Order + 1
	}
	return 1
}

// newestSnapshot returns the share's snapshot with the highest Order, or nil. It ignores diverged
// snapshots.
func (tx *Tx) newestSnapshot(id cairn.ShareID) (newest *cairn.Snapshot) {
	for s := range tx.SnapshotsOf(id) {
		if !s.Diverged {
			newest = s
		}
	}
	return newest
}

func (c *DeleteSnapshot) apply(tx *Tx) (string, error) {
	old := tx.Snapshot(c.ID)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindSnapshot, c.ID)
	case tx.isBeingUnmanaged(old):
		return "", wrapf(cairn.ErrBusy, "%s: is being released", old.Ref())
	case old.Status == cairn.StatusDeleting:
		return string(c.ID), nil
	}
	if err := cmp.Or(tx.checkNotInGroupSnapshot(old), tx.checkNotBase(old)); err != nil {
		return "", err
	}
	if err := tx.checkSnapshotUnused(old); err != nil {
		return "", err
	}
	tx.startSnapshotRemoval(old, cairn.Absent)
	tx.updateAllDesiredStates(old.Share, nil)
	tx.emitEvent("snapshot.deleting", old.Project, old.Ref(), old.Name)
	return string(c.ID), nil
}

// checkNotInGroupSnapshot returns an error if the snapshot belongs to a group snapshot.
func (tx *Tx) checkNotInGroupSnapshot(old *cairn.Snapshot) error {
	groupSnap := tx.GroupSnapshot(old.GroupSnapshot)
	if groupSnap == nil {
		return nil
	}
	return cairn.CauseInGroupSnapshot.Wrap(wrapf(cairn.ErrInUse, "%s: belongs to snapshot %s of group %s, and can only be deleted with it",
		old.Ref(), groupSnap.Name, tx.Group(groupSnap.Group).Name), tx.Group(groupSnap.Group).Name, groupSnap.Name, groupSnap.Project)
}

// checkSnapshotUnused returns an error if a host, or a running clone, backup or revert, needs the snapshot.
func (tx *Tx) checkSnapshotUnused(old *cairn.Snapshot) error {
	for clone := range tx.SharesFrom(old.ID) {
		if clone.Status == cairn.StatusCreating {
			return wrapf(cairn.ErrInUse, "%s: %s is being created from it", old.Ref(), clone.Ref())
		}
	}
	share := tx.Share(old.Share)
	task, want := tx.Task(old.Share), tx.Replica(share.Active).Want
	for _, backup := range tx.RunningBackupsOf(old.Share) {
		if backup.Snapshot == old.ID {
			return wrapf(cairn.ErrInUse, "%s: task %s is backing it up", old.Ref(), backup.ID)
		}
	}
	if task.Running() && IsInPlace(task) && task.Snapshot == old.ID {
		return wrapf(cairn.ErrInUse, "%s: is the safety snapshot of task %s (%s); wait for that task", old.Ref(), task.ID, task.Kind)
	}
	if task.Running() && task.Snapshot == old.ID || want.Back.Base == old.ID || want.Revert == old.ID {
		return wrapf(cairn.ErrInUse, "%s: %s is being reverted to it", old.Ref(), share.Ref())
	}
	return tx.checkSnapshotDetached(old)
}

// startSnapshotRemoval marks a snapshot as deleting and sets the desired state of all its instances
// to want, which is absent or released. The caller must increment the replicas' generation.
func (tx *Tx) startSnapshotRemoval(old *cairn.Snapshot, want cairn.Presence) {
	row := *old
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		// This cannot happen: every status may change to deleting.
		panic(fmt.Errorf("fsm: %w", err))
	}
	row.GroupSnapshot, row.LockedUntil = "", 0
	putRow(tx, tx.snapshots, &row)
	tx.deleting = append(tx.deleting, row.Share)
	tx.failGroupSnapshotOf(old)
	tx.purgeRecycledClones(old)
	for _, i := range slices.Collect(tx.InstancesOf(row.ID)) {
		wanted := *i
		wanted.Want = want
		putRow(tx, tx.instances, &wanted)
	}
	tx.failEncryptionWithoutBase(old, false)
}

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
	row.LockedFor = 0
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

// failSnapshotTask fails the task of a new snapshot that is about to be deleted. The reason cannot
// be derived from the rows later.
func (tx *Tx) failSnapshotTask(snap *cairn.Snapshot, code cairn.FaultCode, message string) {
	if task := tx.restoreAwaitingSnapshot(snap.Share); task != nil && task.Snapshot == snap.ID {
		tx.failSafetySnapshot(task, code, message)
	}
	if task := tx.runningSnapshotTask(snap); task != nil {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: code, Message: message, At: tx.meta.At})
	}
}

func (tx *Tx) runningSnapshotTask(snap *cairn.Snapshot) *cairn.Task {
	key := runningTaskKey(&cairn.Task{Kind: cairn.TaskSnapshot, Share: snap.Share, Subject: string(snap.ID)})
	return firstRow(scanIndex(tx.running, runningByOwner, key))
}

func (*CreateSnapshot) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
}

func (*ManageSnapshot) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
}

func (*DeleteSnapshot) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskDeleteSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
}

func (*UnmanageSnapshot) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskDeleteSnapshot, tx.Snapshot(cairn.SnapshotID(id)).Share, id)
}
