package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// ReportReplica reports the observed state of a replica. It is rejected with cairn.ErrStale unless
// the node hosts the replica and Generation and Epoch are current, because a report on an older
// desired state proves nothing.
type ReportReplica struct {
	Node       cairn.NodeID
	Replica    cairn.ReplicaID
	Generation uint64
	Epoch      uint64
	// Have is the observed state. Its Generation is ignored.
	Have      cairn.ReplicaHave
	Snapshots []SnapshotHave
	// RuleFault is the reason why access rules could not be applied although the replica is
	// exported.
	RuleFault cairn.Fault
	// Refused lists the rules that RuleFault applies to; all others are enforced. If it is empty,
	// RuleFault applies to all pending rule changes.
	Refused []cairn.RuleID `since:"3"`
	// CopyFault is the reason why data cannot be copied from or to the replica, although the replica
	// itself works.
	CopyFault cairn.Fault `since:"9"`
	// HasOnlyResizeFailed means that the replica's exports are as desired, although it has a fault.
	HasOnlyResizeFailed bool `since:"10"`
	// IsGone means that the replica is not in its pool, and that nothing of it is exported.
	IsGone bool `since:"10"`
}

// SnapshotHave is the observed state of one snapshot on a replica. Absent means that the snapshot
// definitely does not exist.
type SnapshotHave struct {
	Snapshot  cairn.SnapshotID
	Have      cairn.Presence
	Fault     cairn.Fault
	Locations []cairn.ExportLocation
	// Cut is the time at which the reporting node took the snapshot, by its own clock. It is 0 if
	// the node did not take the snapshot or does not know the time.
	Cut int64 `since:"3"`
	// IsDiverged reports a snapshot that has no row after a recovery of the cluster. Cut is then set
	// if a user has created it.
	IsDiverged bool `since:"9"`
}

func (*ReportReplica) opCode() Op                  { return OpReportReplica }
func (c *ReportReplica) idempotencyTarget() string { return "replica/" + string(c.Replica) }

// ReportReplicas batches several reports of one node into one command. Each report is accepted or
// rejected separately, as Result.Each shows.
type ReportReplicas struct {
	Node    cairn.NodeID
	Reports []ReportReplica
}

func (*ReportReplicas) opCode() Op                  { return OpReportReplicas }
func (c *ReportReplicas) idempotencyTarget() string { return "node/" + string(c.Node) }

func (c *ReportReplicas) apply(tx *Tx) (string, error) {
	for i := range c.Reports {
		if about := c.Reports[i].Node; about != c.Node {
			return "", wrapf(cairn.ErrDenied, "node %s: reports for node %s", c.Node, about)
		}
	}
	for i := range c.Reports {
		tx.each = append(tx.each, tx.withSavepoint(func() error {
			_, err := c.Reports[i].apply(tx)
			return err
		}))
	}
	return string(c.Node), nil
}

// report holds the state of a ReportReplica that is being applied. Its share and replica are
// working copies, which storeReplicaAndShare stores at the end.
type report struct {
	*Tx
	c              *ReportReplica
	share          cairn.Share
	replica        cairn.Replica
	desiredChanged bool // the desired state has changed, so the generation must increase
}

func (c *ReportReplica) apply(tx *Tx) (string, error) {
	replica := tx.Replica(c.Replica)
	if err := c.checkNotStale(replica); err != nil {
		return "", err
	}
	if err := c.validate(); err != nil {
		return "", err
	}
	tx.endResumption(replica)
	r := &report{Tx: tx, c: c, share: *tx.Share(replica.Share), replica: *replica}
	r.replica.Have = c.Have
	r.replica.Have.Generation = c.Generation
	r.replica.Have.Fault = tx.mergeFault(replica.Have.Fault, c.Have.Fault)
	found := r.replica // Store a copy, because rows are immutable and r.replica keeps changing.
	putRow(tx, tx.replicas, &found)
	for i := range c.Snapshots {
		if err := r.applySnapshotReport(&c.Snapshots[i]); err != nil {
			return "", err
		}
	}
	if r.finishReplicaRemoval() {
		return string(c.Replica), nil
	}
	if r.share.Restored != 0 {
		if r.share.Recovery.IsAfterQuorumLoss && replica.State == cairn.ReplicaInSync {
			tx.updateStandbySyncState(c.Replica, true) // A fault must keep it from taking over.
		}
		tx.finishRecovery(r.share.ID)
		return string(c.Replica), nil
	}
	if replica.Want.IsUnverified && replica.Want.Presence == cairn.Present {
		tx.verifyReturnedReplica(tx.Replica(c.Replica))
		return string(c.Replica), nil
	}
	if err := r.finishShareCreation(); err != nil {
		return "", err
	}
	r.advanceRestore()
	r.recordDivergedSnapshot()
	r.finishCorruptDataDiscard()
	r.finishRevert()
	r.advanceExclusiveTask()
	r.updateRuleStates()
	r.storeReplicaAndShare()
	r.divergeLostSnapshots()
	tx.updateStandbySyncState(r.replica.ID, c.Have.InSync && replica.Want.Keep == (cairn.Divergence{}))
	tx.advancePromotion(r.share.ID)
	tx.failCopyTasks(tx.Replica(c.Replica), c.CopyFault)
	tx.advanceRevert(r.share.ID)
	tx.advanceImportsAndExports(&r.replica)
	tx.finishReplicationWait(r.share.ID)
	tx.updateRecycleBinState(r.share.ID)
	return string(c.Replica), tx.failRestoreOnFault(r.share.ID)
}

// checkNotStale rejects a report unless the node hosts the replica and the epoch and generation are
// current.
func (c *ReportReplica) checkNotStale(r *cairn.Replica) error {
	switch {
	case r == nil:
		return wrapf(cairn.ErrStale, "replica %s: no longer exists", c.Replica)
	case r.Node != c.Node:
		return wrapf(cairn.ErrStale, "replica %s: is on node %s, not on %s", c.Replica, r.Node, c.Node)
	case r.Epoch != c.Epoch || r.Generation != c.Generation:
		return wrapf(cairn.ErrStale, "replica %s: report of epoch %d generation %d, but it is at %d and %d",
			c.Replica, c.Epoch, c.Generation, r.Epoch, r.Generation)
	}
	return nil
}

func (c *ReportReplica) validate() error {
	switch c.Have.Presence {
	case cairn.Present, cairn.Absent, cairn.Released:
	default:
		return wrapf(cairn.ErrInvalid, "replica %s: presence %q: want present, absent or released", c.Replica, c.Have.Presence)
	}
	for _, s := range c.Snapshots {
		if s.Have != cairn.Present && s.Have != cairn.Absent {
			return wrapf(cairn.ErrInvalid, "replica %s: snapshot %s: presence %q: want present or absent", c.Replica, s.Snapshot, s.Have)
		}
		if err := checkID(cairn.KindSnapshot, s.Snapshot); s.IsDiverged && err != nil {
			return fmt.Errorf("replica %s: %w", c.Replica, err)
		}
	}
	for _, id := range []cairn.SnapshotID{c.Have.Sealed, c.Have.Synced, c.Have.Kept, c.Have.SyncPoint} {
		if id == "" {
			continue
		}
		if err := checkID(cairn.KindSnapshot, id); err != nil {
			return fmt.Errorf("replica %s: %w", c.Replica, err)
		}
	}
	return nil
}

// isReplicaPresentAndHealthy reports whether the replica is present and has no fault.
func (r *report) isReplicaPresentAndHealthy() bool {
	return r.replica.Have.Presence == cairn.Present && r.replica.Have.Fault.Healthy()
}

// finishReplicaRemoval removes the row of an unwanted replica whose data is deleted, and reports
// whether it did. A deleting share is removed with its last replica. The active replica's row stays
// until then, because a share always has one.
func (r *report) finishReplicaRemoval() bool {
	have := r.replica.Have
	if r.replica.Want.Presence == cairn.Present || have.Presence == cairn.Present || !have.Fault.Healthy() {
		return false
	}
	if r.share.Active == r.replica.ID {
		return r.finishShareDeletion(&r.share)
	}
	r.finishStandbyRemoval(&r.share, &r.replica)
	return true
}

// advanceExclusiveTask applies the report to the running exclusive task of an available share. It
// ends a task that has finished or can never finish. Otherwise it updates the task's fault.
func (r *report) advanceExclusiveTask() {
	task := r.Task(r.share.ID)
	if !task.Running() || isEndedByRunner(task) {
		return
	}
	advance := OperationOf(task.Kind).advance
	if advance != nil && r.share.Status == cairn.StatusAvailable && !IsReplicating(task) && advance(r, task) {
		return
	}
	row := *task
	row.Fault = r.mergeFault(task.Fault, r.faultBlockingTask(&r.share, task))
	putRow(r.Tx, r.tasks, &row)
}

// finishRevert clears Want.Revert once the replica has reverted, so that it can be exported again.
// The task ends only with the next report, so a waiting client finds the share exported. If the
// replica has diverged data, the node preserves that data before it reverts.
func (r *report) finishRevert() {
	if r.desiredChanged && r.hasVersion(preserveFirstVersion) || r.replica.Want.CheckOnly {
		return
	}
	if r.replica.Want.Revert != "" && r.isReplicaPresentAndHealthy() && r.replica.Want.Keep == (cairn.Divergence{}) {
		r.replica.Want.Revert, r.desiredChanged = "", true
		r.recordLastOldSyncPoint(&r.replica)
		back := r.replica.Want.Back
		if r.replica.Want.Back = (cairn.Divergence{}); r.replicaHasUsableSnapshot(r.replica.ID, back.Base) {
			r.replica.Want.Keep, r.replica.Want.Revert = back, back.Base
			r.emitEvent("share.back", r.share.Project, r.share.Ref(), r.share.Name, r.Snapshot(back.Base).Name)
			return
		}
		if r.replica.Role == cairn.RoleStandby && r.hasVersion(HistoryVersion) { // See preserveSyncPoint.
			r.replica.Want.Keep = back
			return
		}
		if !r.Task(r.share.ID).Running() {
			r.emitEvent("share.taken_over", r.share.Project, r.share.Ref(), r.share.Name, r.Node(r.replica.Node).Name)
		}
	}
}

// recordDivergedSnapshot clears Want.Keep once the replica has preserved its diverged data, and
// records that data as a snapshot. Users can list, mount, clone and delete it like any other. It
// counts against the quota but is never rejected for exceeding it.
func (r *report) recordDivergedSnapshot() {
	keep, have := r.replica.Want.Keep, r.replica.Have
	// The snapshot instance may already exist: after a disk is restored from an image, the node
	// preserves the same data a second time.
	isRecorded := r.Instance(keep.Snapshot, r.replica.ID) != nil
	if keep == (cairn.Divergence{}) || have.Kept != keep.Snapshot || r.Snapshot(keep.Snapshot) != nil && !isRecorded {
		return
	}
	r.replica.Want.Keep, r.desiredChanged = cairn.Divergence{}, true
	if have.Diverged && !isRecorded {
		r.addDivergedSnapshot(keep, r.share.Size)
	}
}

func (r *report) addDivergedSnapshot(keep cairn.Divergence, size int64) {
	since := " after " + string(keep.Base)
	if keep.Base == "" {
		since = ""
	}
	row := cairn.Snapshot{
		ID: keep.Snapshot, Name: r.unusedSnapshotName(fmt.Sprintf("diverged-%d", r.replica.Epoch)), Size: size, CreatedAt: r.meta.At,
		Description: "written by an earlier active replica" + since + "; no other replica has it",
	}
	if row.IsPartlyEncrypted = r.EncryptionOf(r.share.ID).Stage == cairn.EncryptionRunning; row.IsPartlyEncrypted {
		row.Description += "; it is only partly encrypted, and cannot be read"
	}
	r.storeDivergedSnapshot(&row)
	r.emitEvent("share.diverged", row.Project, row.Ref(), r.share.Name, r.Node(r.replica.Node).Name, row.Name)
}

// storeDivergedSnapshot completes and stores the row of a snapshot that the replica has.
func (r *report) storeDivergedSnapshot(row *cairn.Snapshot) {
	row.Share, row.Project, row.Order = r.share.ID, r.share.Project, r.nextSnapshotOrder(r.share.ID)
	row.Status, row.Diverged, row.Key = cairn.StatusAvailable, true, r.share.Key
	putRow(r.Tx, r.snapshots, row)
	putRow(r.Tx, r.instances, &cairn.SnapshotInstance{Snapshot: row.ID, Replica: r.replica.ID, Want: cairn.Present, Have: cairn.Present})
	r.adjustUsage(&r.share, cairn.Limits{Snapshots: 1, SnapshotBytes: row.Size}, +1)
}

// unusedSnapshotName returns base, with a number if necessary. A user may have taken that name, and
// several replicas may diverge in one epoch.
func (r *report) unusedSnapshotName(base string) string {
	name := base
	for n := 2; r.SnapshotByName(r.share.ID, name) != nil; n++ {
		name = fmt.Sprintf("%s-%d", base, n)
	}
	return name
}

// stageDesiredStateChange is like Tx.updateAllDesiredStates, but changes the working copy of the
// reporting replica instead of its row.
func (r *report) stageDesiredStateChange(change func(*cairn.ReplicaWant)) {
	for _, other := range slices.Collect(r.ReplicasOf(r.share.ID)) {
		if other.ID != r.replica.ID {
			r.updateDesiredState(other, change)
		}
	}
	if change != nil {
		change(&r.replica.Want)
	}
	r.desiredChanged = true
}

// storeReplicaAndShare dispatches queued rule changes, stores the working copies of the replica and
// share, and emits an event if the share's fault has changed.
func (r *report) storeReplicaAndShare() {
	if r.dispatchQueuedRules(&r.share) {
		r.stageDesiredStateChange(nil)
	}
	if r.desiredChanged {
		r.replica.Generation++
	}
	putRow(r.Tx, r.replicas, &r.replica)
	before := r.share.Fault
	if r.share.Active == r.replica.ID {
		r.share.Fault = r.deriveShareFault(&r.share, &r.replica)
	}
	putRow(r.Tx, r.shares, &r.share)
	switch now := r.share.Fault; {
	case before.Code == now.Code && before.Message == now.Message:
	case now.Healthy():
		r.emitEvent("share.healthy", r.share.Project, r.share.Ref(), r.share.Name)
	default:
		r.emitEvent("share.faulty", r.share.Project, r.share.Ref(), r.share.Name, now.Message)
	}
}

// faultBlockingTask returns the fault that blocks a task: that of the active replica, or else that
// of another replica that the task waits for.
func (tx *Tx) faultBlockingTask(s *cairn.Share, t *cairn.Task) cairn.Fault {
	if fault := tx.Replica(s.Active).Have.Fault; !fault.Healthy() {
		return fault
	}
	for r := range tx.ReplicasOf(s.ID) {
		resizes := tx.runningResize(s.ID) != nil && tx.resizeWaitsFor(s, r)
		if (resizes || t.Replica == r.ID) && !r.Have.Fault.Healthy() {
			return r.Have.Fault
		}
	}
	return cairn.Fault{}
}
