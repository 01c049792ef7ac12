package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// RecoverQuorum continues a cluster without the nodes that were most of its voters. Those may have
// committed any number of commands that this state lacks, so their pools may be newer than it.
type RecoverQuorum struct{ Lost []cairn.NodeID }

func (*RecoverQuorum) opCode() Op                { return OpRecoverQuorum }
func (*RecoverQuorum) idempotencyTarget() string { return "cluster" }

func (c *RecoverQuorum) apply(tx *Tx) (string, error) {
	tx.ignoresSnapshotLocks = true
	isLost := func(r *cairn.Replica) bool { return slices.Contains(c.Lost, r.Node) }
	isAffected := func(id cairn.ShareID) bool {
		return tx.countNodes(id, func(r *cairn.Replica) bool { return isLost(r) && r.Want.Presence == cairn.Present }) > 0
	}
	// A surviving active replica is as new as the state, unless it may have become a mirror.
	mustCompare := func(id cairn.ShareID) bool {
		return isAffected(id) && (tx.MirrorSet(id) != nil || isLost(tx.Replica(tx.Share(id).Active)))
	}
	why := cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster has lost most of its voters"}
	tx.dropCreatingAndRecycledRows(isAffected)
	tx.abortNodeTasks(mustCompare, why)
	for _, share := range slices.Collect(scanRows(tx.shares, "")) {
		switch {
		case mustCompare(share.ID):
			row := *tx.Share(share.ID)
			row.Recovery.IsAfterQuorumLoss = row.Status == cairn.StatusAvailable && (row.Restored == 0 || row.Recovery.IsAfterQuorumLoss)
			putRow(tx, tx.shares, &row)
			// A surviving asynchronous standby stays in sync, so that the share can fail over.
			tx.startRecovery(&row, why, func(r *cairn.Replica) bool { return !isLost(r) && tx.MirrorSet(r.Share) == nil })
		case isAffected(share.ID):
			tx.raiseEpoch(share.ID, restoreEpochJump)
			tx.deferComparison(share.ID, func(r *cairn.Replica) bool { return isLost(r) && share.Restored == 0 })
		}
	}
	tx.requestPoolSearches(func(id cairn.NodeID) bool { return slices.Contains(c.Lost, id) })
	tx.skipForgottenLUNs()
	// This comes last, because a node that goes down fails imports, which deletes their volumes.
	for _, id := range c.Lost {
		if _, err := (&SetNodeState{Node: id, State: cairn.NodeDown, Lost: true}).apply(tx); err != nil {
			return "", err
		}
	}
	tx.refreshShareFaults(tx.Replicas()) // The faults name the lost nodes.
	return "", nil
}

// deferComparison lets a share continue without the histories of some standbys. Each of them stays
// untouched until it has reported, and then preserves its data.
func (tx *Tx) deferComparison(id cairn.ShareID, isDeferred func(*cairn.Replica) bool) {
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present || !isDeferred(r) {
			continue
		}
		tx.updateDesiredState(r, func(w *cairn.ReplicaWant) {
			w.Revert, w.Back = "", cairn.Divergence{}
			w.IsUnverified, w.Discard, w.Keep = true, tx.mayResumeDiscard(r), cairn.Divergence{Snapshot: recoverySnapshotID(r)}
		})
		tx.setStandbySyncState(tx.Share(id), tx.Replica(r.ID), cairn.ReplicaOutOfSync)
	}
}

// verifyReturnedReplica handles the report of a standby whose comparison was deferred.
func (tx *Tx) verifyReturnedReplica(r *cairn.Replica) {
	if !hasReportedSinceRestore(r) {
		return
	}
	tx.updateDesiredState(r, func(w *cairn.ReplicaWant) {
		w.IsUnverified, w.IsRedundant = false, false
		if w.Discard = tx.canResumeDiscard(r); w.Discard {
			w.Keep = cairn.Divergence{}
		} else if tx.MirrorSet(r.Share) == nil {
			w.Keep.Base = r.Have.Synced
		}
	})
	if tx.MirrorSet(r.Share) != nil {
		tx.preserveSyncPoint(tx.Replica(r.ID), r.Have.Synced)
	}
	if tx.supersedeHistory(tx.Replica(r.ID)) {
		tx.requestRescan(tx.Share(r.Share)) // Its settled era is above the primary's stamps.
	}
	// A volume cannot shrink, so the others grow, unless a failed extension has left the excess.
	if share := tx.Share(r.Share); share.HasBlockReplicas() && r.Have.Size > r.Want.Size && !r.Want.IsRedundant {
		if tx.runningResize(share.ID) != nil {
			tx.failRunningTask(share, cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "a larger replica has returned, and the volume gets its size"})
		}
		tx.adoptObservedSize(share.ID, r.Have.Size)
	}
}

// supersedeHistory raises the share's epoch and term above those that a replica has reported, and
// reports whether it had to. That happens if a cluster is recovered twice from the same state.
func (tx *Tx) supersedeHistory(r *cairn.Replica) bool {
	ahead := int64(r.Have.Epoch) - int64(r.Epoch)
	if set := tx.MirrorSet(r.Share); set != nil {
		ahead = max(ahead, int64(r.Have.Term)-int64(set.Term))
	}
	if ahead >= 0 {
		tx.raiseEpoch(r.Share, uint64(ahead)+1)
	}
	return ahead >= 0
}

// raiseEpoch raises the epoch of a share without changing roles. A mirror set's term follows.
func (tx *Tx) raiseEpoch(id cairn.ShareID, by uint64) {
	if task := tx.RunningPromotion(id); task != nil {
		tx.cancelPromotion(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the recovery of the cluster has interrupted it"})
	}
	for _, old := range slices.Collect(tx.ReplicasOf(id)) {
		row := *old
		row.Epoch, row.Generation = row.Epoch+by, row.Generation+1
		putRow(tx, tx.replicas, &row)
	}
}

// failOverInRecovery ends a recovery before all replicas have reported.
func (f *Failover) failOverInRecovery(tx *Tx, share *cairn.Share) error {
	to := tx.Replica(f.Replica)
	switch {
	case to == nil || to.Share != share.ID:
		return wrapf(cairn.ErrNotFound, "%s: has no replica %q", share.Ref(), f.Replica)
	case to.State == cairn.ReplicaInSync:
		row := *share
		row.Restored, row.Recovery = 0, cairn.Recovery{}
		putRow(tx, tx.shares, &row)
		if err := f.apply(tx); err != nil {
			return err
		}
		tx.deferComparison(share.ID, func(r *cairn.Replica) bool { return r.State != cairn.ReplicaInSync })
		return nil
	case !f.Forced:
		return wrapf(cairn.ErrPrecondition, "%s: %s", share.Ref(), share.Fault.Message)
	case f.Epoch != to.Epoch:
		return wrapf(cairn.ErrStale, "%s: was decided in epoch %d, but it is at %d", share.Ref(), f.Epoch, to.Epoch)
	case !hasReportedData(to) || tx.Node(to.Node).State != cairn.NodeUp:
		return wrapf(cairn.ErrPrecondition, "%s: has not reported any data since the recovery, or its node is down", to.Ref())
	}
	tx.emitEvent("share.restored/forced", share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name)
	tx.continueWith(share, to, wasLastActive(to))
	return nil
}
