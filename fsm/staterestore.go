package fsm

import (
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
	tx.ignoresSnapshotLocks = true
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
	why := cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster was restored from a backup"}
	isAffected := func(cairn.ShareID) bool { return true }
	tx.dropCreatingAndRecycledRows(isAffected)
	tx.abortNodeTasks(isAffected, why)
	for _, share := range slices.Collect(scanRows(tx.shares, "")) {
		tx.startRecovery(share, why, func(*cairn.Replica) bool { return false })
	}
	tx.requestPoolSearches(func(cairn.NodeID) bool { return true })
	tx.forgetKnownBackups()
	tx.skipForgottenLUNs()
	tx.emitEvent("cluster.restored", "", clusterRef(tx.Cluster()), self.Name, tx.meta.At-c.Taken)
	return string(c.Node), nil
}

// abortNodeTasks fails the backups, restores and other tasks that nodes run for the affected shares.
func (tx *Tx) abortNodeTasks(isAffected func(cairn.ShareID) bool, why cairn.Fault) {
	for _, task := range slices.Collect(tx.RunningTasks("")) {
		if isEndedByRunner(task) && isAffected(task.Share) {
			tx.abortTask(task, cairn.TaskFailed, why)
		}
	}
}

// dropCreatingAndRecycledRows removes the rows of objects that were being created or were in the
// recycle bin. They may be in use by now, and acting on the old state could delete their data.
func (tx *Tx) dropCreatingAndRecycledRows(isAffected func(cairn.ShareID) bool) {
	for _, groupSnap := range slices.Collect(scanRows(tx.groupSnapshots, "")) {
		if groupSnap.State.Pending() {
			removeRow(tx, tx.groupSnapshots, string(groupSnap.ID))
		}
	}
	for _, snap := range slices.Collect(tx.Snapshots("")) {
		if snap.Status == cairn.StatusCreating && (isAffected(snap.Share) || snap.GroupSnapshot != "") {
			tx.dropSnapshot(snap)
		}
	}
	// Drop the shares that are being created first, and recycled shares second, because an
	// incomplete copy may have a recycled source.
	for _, binned := range []bool{false, true} {
		for _, share := range slices.Collect(scanRows(tx.shares, "")) {
			if (share.Status == cairn.StatusCreating && !binned || share.Bin.At != 0 && binned) && isAffected(share.ID) {
				tx.dropShare(share)
				tx.emitEvent("share.unmanaged/kept", share.Project, share.Ref(), share.Name)
			}
		}
	}
}

func (tx *Tx) failRunningTask(share *cairn.Share, why cairn.Fault) {
	if task := tx.Task(share.ID); task.Running() && share.Status == cairn.StatusAvailable {
		tx.abortTask(task, cairn.TaskFailed, why)
	}
}

// startRecovery fails the share's running task, raises its epoch, and requests a new report from
// every replica.
func (tx *Tx) startRecovery(share *cairn.Share, why cairn.Fault, canStayInSync func(*cairn.Replica) bool) {
	tx.forgetConversionTarget(share)
	tx.failRunningTask(share, why)
	for _, old := range slices.Collect(tx.ReplicasOf(share.ID)) {
		row := *old
		row.Epoch, row.Generation = row.Epoch+restoreEpochJump, row.Generation+1
		row.Want.Revert, row.Want.Sealed, row.Want.SyncTo, row.Want.Back = "", false, "", cairn.Divergence{}
		row.Want.CheckOnly, row.Want.Discard, row.Want.IsUnverified = false, tx.mayResumeDiscard(old), false
		row.Want.IsRedundant = false
		if row.Role == cairn.RoleStandby && !canStayInSync(old) {
			row.State = cairn.ReplicaOutOfSync
		}
		putRow(tx, tx.replicas, &row)
	}
	for _, old := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		row := *old
		// Mark the snapshots as manual, or the schedule would expire all of them immediately.
		row.Scheduled = row.Scheduled && share.Recovery.IsAfterQuorumLoss
		putRow(tx, tx.snapshots, &row)
	}
	row := *tx.Share(share.ID)
	if row.Status == cairn.StatusAvailable {
		if row.Restored == 0 && tx.hasVersion(HealingVersion) {
			row.Recovery.Epoch = tx.Replica(row.Active).Epoch - restoreEpochJump
		}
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
