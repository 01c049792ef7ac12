package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// RestoreState starts a cluster from a backup of its state. The pools are newer than the backup:
// shares may have been written, resized, reverted and failed over since. Therefore no operation
// that was running at the time of the backup resumes, and no share is served until all its replicas
// have reported their state. Objects that the state does not know stay on their pools without rows.
type RestoreState struct {
	Node  cairn.NodeID // first node of the restored cluster; all others must rejoin
	Taken int64        // time at which the backup was taken
}

func (*RestoreState) opCode() Op                  { return OpRestoreState }
func (c *RestoreState) idempotencyTarget() string { return "cluster" }

// restoreEpochJump is added to every epoch by RestoreState. It exceeds the number of role changes
// that a share can have had since the backup.
const restoreEpochJump = 1 << 16

func (c *RestoreState) apply(tx *Tx) (string, error) {
	self := tx.Node(c.Node)
	switch {
	case tx.Cluster() == nil:
		return "", wrapf(cairn.ErrPrecondition, "the backup is of a cluster that has not been initialised")
	case self == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	for _, old := range slices.Collect(tx.Nodes()) {
		row := *old
		row.State, row.Lost = cairn.NodeDown, row.ID != c.Node
		// Raise the incarnation, so that the cluster rejects every earlier data directory of the
		// node.
		row.Incarnation = max(tx.meta.At, row.Incarnation+1)
		putRow(tx, tx.nodes, &row)
	}
	tx.dropCreatingAndRecycledRows()
	for _, task := range slices.Collect(tx.RunningTasks("")) {
		if isRunByNodeReconciler(task) {
			tx.abortTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster was restored from a backup"})
		}
	}
	for _, share := range slices.Collect(scanRows(tx.shares, "")) {
		tx.startRecovery(share)
	}
	tx.emitEvent("cluster.restored", "", clusterRef(tx.Cluster()), self.Name, tx.meta.At-c.Taken)
	return string(c.Node), nil
}

// dropCreatingAndRecycledRows removes the rows of objects that were being created or were in the
// recycle bin at the time of the backup. They may be in use by now, and acting on the old state
// could delete their data.
func (tx *Tx) dropCreatingAndRecycledRows() {
	for _, groupSnap := range slices.Collect(scanRows(tx.groupSnapshots, "")) {
		if groupSnap.State.Pending() {
			removeRow(tx, tx.groupSnapshots, string(groupSnap.ID))
		}
	}
	for _, snap := range slices.Collect(tx.Snapshots("")) {
		if snap.Status == cairn.StatusCreating {
			tx.dropSnapshot(snap)
		}
	}
	// Drop the shares that are being created first, and recycled shares second, because an
	// incomplete copy may have a recycled source.
	for _, binned := range []bool{false, true} {
		for _, share := range slices.Collect(scanRows(tx.shares, "")) {
			if share.Status == cairn.StatusCreating && !binned || share.Bin.At != 0 && binned {
				tx.dropShare(share)
				tx.emitEvent("share.unmanaged/kept", share.Project, share.Ref(), share.Name)
			}
		}
	}
}

// startRecovery fails the share's running task, raises its epoch, and requests a new report from
// every replica.
func (tx *Tx) startRecovery(share *cairn.Share) {
	why := cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster was restored from a backup"}
	switch task := tx.Task(share.ID); {
	case !task.Running() || share.Status != cairn.StatusAvailable:
	case task.Kind == cairn.TaskPromote:
		tx.cancelPromotion(task, cairn.TaskFailed, why)
	case task.Kind == cairn.TaskExtend || task.Kind == cairn.TaskShrink:
		tx.endTask(task, cairn.TaskFailed, why)
		tx.undoResize(share, task)
	default:
		tx.endTask(task, cairn.TaskFailed, why)
		tx.dispatchQueuedRules(share)
	}
	for _, old := range slices.Collect(tx.ReplicasOf(share.ID)) {
		row := *old
		row.Epoch, row.Generation = row.Epoch+restoreEpochJump, row.Generation+1
		row.Want.Revert, row.Want.Sealed, row.Want.SyncTo, row.Want.Back = "", false, "", cairn.Divergence{}
		row.Want.CheckOnly, row.Want.Discard = false, false
		if row.Role == cairn.RoleStandby {
			row.State = cairn.ReplicaOutOfSync
		}
		putRow(tx, tx.replicas, &row)
	}
	for _, old := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		row := *old
		// Mark the snapshots as manual, or the schedule would expire all of them immediately.
		row.Scheduled = false
		putRow(tx, tx.snapshots, &row)
	}
	row := *tx.Share(share.ID)
	if row.Status == cairn.StatusAvailable {
		row.Restored = tx.meta.At
	}
	row.Fault = tx.deriveShareFault(&row, tx.Replica(row.Active))
	putRow(tx, tx.shares, &row)
	tx.updateSnapshotStatuses(&row)
}

// isRecovering reports whether the share is still recovering from a cluster restore. If so,
// decisions about its snapshots must wait for finishRecovery. A replica's snapshot rows come from
// the backup until the replica reports, so it may have snapshots that the rows do not show.
func (v *View) isRecovering(share *cairn.Share) bool {
	return share.Restored != 0 && v.hasVersion(recoveryVersion)
}

// canBecomeActive reports whether a replica may become active. A replica that is being removed may
// not, because it would delete the data of an available share.
func (v *View) canBecomeActive(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present || v.Share(r.Share).Status != cairn.StatusAvailable || !v.hasVersion(recoveryVersion)
}

// hasReportedSinceRestore reports whether a replica has reported its state since the cluster was
// restored. A report of a read failure does not count.
func hasReportedSinceRestore(r *cairn.Replica) bool {
	return r.Have.Generation == r.Generation && (r.Have.Fault.Healthy() || r.Have.Fault.Code == cairn.FaultMissing)
}

// unreportedReplica returns a replica of a recovering share that has not yet reported its state, or
// nil.
func (v *View) unreportedReplica(share *cairn.Share) *cairn.Replica {
	if share.Restored == 0 {
		return nil
	}
	for r := range v.ReplicasOf(share.ID) {
		if r.Want.Presence == cairn.Present && !hasReportedSinceRestore(r) {
			return r
		}
	}
	return nil
}

// finishRecovery makes the replica with the newest data active, once all replicas have reported
// after RestoreState. No other replica loses data: each preserves its unique data as a snapshot
// before it follows the active one.
func (tx *Tx) finishRecovery(id cairn.ShareID) {
	share := tx.Share(id)
	if share == nil || share.Restored == 0 {
		return
	}
	row := *share
	if tx.unreportedReplica(share) != nil {
		row.Fault = tx.deriveShareFault(&row, tx.Replica(row.Active))
		putRow(tx, tx.shares, &row)
		return
	}
	row.Restored = 0
	putRow(tx, tx.shares, &row)
	active := tx.Replica(share.Active)
	newest, certain := tx.findLastActiveReplica(active)
	if newest.ID != active.ID {
		tx.switchActiveReplica(&row, newest, cairn.Divergence{})
		tx.setStandbySyncState(tx.Share(id), tx.Replica(active.ID), cairn.ReplicaOutOfSync)
		tx.emitEvent("share.restored", share.Project, share.Ref(), share.Name, tx.Node(active.Node).Name, tx.Node(newest.Node).Name)
	}
	// Resolve missing snapshots even if the active replica did not change above: RemoveNode may
	// have changed it during the recovery.
	if tx.hasVersion(recoveryVersion) {
		tx.resolveMissingSnapshots(tx.Share(id), newest)
		tx.updateSnapshotStatuses(tx.Share(id))
	}
	if tx.MirrorSet(id) != nil {
		tx.restartMirrorsFrom(tx.Share(id), isPresentAndHealthy)
	}
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if isPresentAndHealthy(r) && r.Have.Sealed == "" && (r.ID != newest.ID || !certain) && tx.MirrorSet(id) == nil {
			tx.preserveUnsyncedData(r)
		}
	}
	tx.adoptObservedSize(id, newest.Have.Size)
	tx.updateAllDesiredStates(id, nil)
	row = *tx.Share(id)
	row.Fault = tx.deriveShareFault(&row, tx.Replica(row.Active))
	putRow(tx, tx.shares, &row)
}

// findLastActiveReplica returns the replica that was most recently active. The result is uncertain
// if several replicas have the same newest sync point and their pools cannot seal a replica (make
// it read-only). ReplicaHave.Led, which says that a replica appears to have become active, does not
// remove that uncertainty. A standby that was reverted to a sync point to resume replication
// reports Led too, although its own data is older than the sync points that it has received since.
func (tx *Tx) findLastActiveReplica(active *cairn.Replica) (best *cairn.Replica, certain bool) {
	certain = true
	for r := range tx.ReplicasOf(active.Share) {
		switch order := compareByLastActive(r, cmp.Or(best, r)); {
		case r.ID != active.ID && !tx.canBecomeActive(r):
		case best == nil || order > 0:
			best, certain = r, true
		case order == 0:
			certain = best.Have.Epoch <= 1 // A tie is harmless only in epoch 1, when the roles have never changed.
			if led := cmp.Compare(boolToInt(r.Have.Led), boolToInt(best.Have.Led)); led > 0 || led == 0 && r.ID == active.ID {
				best = r
			}
		}
	}
	return best, certain
}

// preserveUnsyncedData requests a replica to preserve any writes after its newest sync point as a
// snapshot. An active replica then reverts to that sync point.
func (tx *Tx) preserveUnsyncedData(r *cairn.Replica) {
	point := r.Have.Synced
	tx.updateDesiredState(r, func(w *cairn.ReplicaWant) {
		if w.Keep == (cairn.Divergence{}) {
			w.Keep = cairn.Divergence{Snapshot: cairn.SnapshotID(fmt.Sprintf("%s-%d", r.ID, r.Epoch)), Base: point}
		}
		if r.Role == cairn.RoleActive {
			w.Revert = point
		}
	})
}

// isPresentAndHealthy reports whether a replica is desired, was found on its pool, and has no
// fault.
func isPresentAndHealthy(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && r.Have.Fault.Healthy()
}

// compareByLastActive returns a positive number if replica a was active more recently than b. It
// compares presence, then epoch, then newest sync point, and finally prefers a replica that was not
// sealed (made read-only).
func compareByLastActive(a, b *cairn.Replica) int {
	return cmp.Or(
		cmp.Compare(boolToInt(isPresentAndHealthy(a)), boolToInt(isPresentAndHealthy(b))),
		cmp.Compare(a.Have.Epoch, b.Have.Epoch),
		cmp.Compare(a.Have.Synced, b.Have.Synced),
		cmp.Compare(boolToInt(a.Have.Sealed == ""), boolToInt(b.Have.Sealed == "")),
	)
}

func boolToInt(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// adoptObservedSize sets the share's size to the size found on its pool, which may have changed
// after the backup. It ignores quota and capacity limits.
func (tx *Tx) adoptObservedSize(id cairn.ShareID, size int64) {
	row := *tx.Share(id)
	growth := size - row.Size
	if size == 0 || growth == 0 {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if tx.countsAgainstQuota(r) {
			tx.adjustUsage(&row, cairn.Limits{Bytes: growth}, +1)
		}
		tx.releaseCapacity(&row, r.Pool, -growth)
	}
	row.Size = size
	putRow(tx, tx.shares, &row)
	tx.updateAllDesiredStates(id, func(w *cairn.ReplicaWant) { w.Size = size })
}
