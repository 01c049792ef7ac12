package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// A node or disk may never return, so a deletion does not wait for it. Users see the share or
// snapshot gone once all other replicas have deleted it. The rows of the unreachable replica stay,
// and make its node delete the data if it does return.

// isUnreachable reports whether the replica's node is down, or its pool has failed.
func (v *View) isUnreachable(r *cairn.Replica) bool {
	return v.Node(r.Node).State == cairn.NodeDown || !v.Pool(r.Pool).Fault.Healthy()
}

// canDeleteLater reports whether the deletion of a snapshot, or of the whole replica if that is "",
// ends without the replica. An active replica might still serve its clients, unless it needs its
// node's lease. A type that overwrites deleted data promises that the data is gone.
func (v *View) canDeleteLater(s *cairn.Share, r *cairn.Replica, snapshot cairn.SnapshotID) bool {
	t := v.EffectiveType(s, v.Type(s.Type))
	switch {
	case !v.hasVersion(HealingVersion), !v.isUnreachable(r), s.Restored != 0, t.Specs[cairn.SpecClear] == cairn.ClearZero, r.Want.Presence == cairn.Released:
		return false
	case r.ID != s.Active, !v.mayHaveClients(s, snapshot):
		return true
	}
	needsLease := s.DesiredReplicas > 1 && (t.Failover == cairn.FailoverAuto || t.Replication == cairn.ReplicationSync)
	return needsLease && v.Node(r.Node).State == cairn.NodeDown
}

// mayHaveClients reports whether the node may enforce a rule that gives access to the snapshot, or to
// any part of the share if that is "". A revoked rule has a row until the node has confirmed that.
func (v *View) mayHaveClients(s *cairn.Share, snapshot cairn.SnapshotID) bool {
	for rule := range v.AllRulesOf(s.ID) {
		isUnsent := rule.State == cairn.RuleQueuedToApply && v.Replica(s.Active).Have.Presence != cairn.Present
		// The clients of a file share may see its snapshots, for example as previous versions.
		if !isUnsent && (snapshot == "" || rule.Snapshot == snapshot || !s.IsVolume()) {
			return true
		}
	}
	return false
}

// describeDeletion blocks the deletion of a share, snapshot or standby that needs a node which is
// down.
func (v *View) describeDeletion(t *cairn.Task) {
	s := v.Share(t.Share)
	for r := range v.ReplicasOf(s.ID) {
		snapshot, isPending := cairn.SnapshotID(""), !r.Settled() && (t.Subject == "" || subjectReplica(t) == r.ID)
		if i := v.Instance(cairn.SnapshotID(t.Subject), r.ID); i != nil {
			snapshot, isPending = i.Snapshot, true
		}
		if isPending && v.Node(r.Node).State == cairn.NodeDown && v.hasVersion(HealingVersion) && !v.canDeleteLater(s, r, snapshot) {
			why := "must confirm the deletion"
			if r.ID == s.Active && v.mayHaveClients(s, snapshot) {
				why = "may still serve clients"
			}
			v.blockOnNode(t, r.Node, why)
		}
	}
}

// blockOnNode ends the wait for a task that continues only when a node is back.
func (v *View) blockOnNode(t *cairn.Task, id cairn.NodeID, why string) {
	node := v.Node(id)
	t.Blocked, t.Fault = true, cairn.Fault{Code: cairn.FaultNodeDown, At: node.DownAt, Message: "node " + node.Name + " is down, and " + why}
}

// finishDeletionsEarly ends the deletions that the command has started and that only unreachable
// replicas take part in, so that no report would end them.
func (tx *Tx) finishDeletionsEarly() {
	for _, id := range slices.Compact(tx.deleting) {
		tx.stopWaitingFor(slices.Collect(tx.ReplicasOf(id)))
	}
	tx.deleting = nil
}

// stopWaitingFor ends the deletions and resizes that wait only for unreachable replicas among the
// given ones.
func (tx *Tx) stopWaitingFor(replicas []*cairn.Replica) {
	for _, r := range replicas {
		if !tx.hasVersion(HealingVersion) || !tx.isUnreachable(r) {
			continue
		}
		share := tx.Share(r.Share)
		// A creation that was retried in another pool has left no data that anyone needs.
		if move := tx.Move(share.ID); move.Running() && move.Why != "" && move.From == r.ID {
			tx.endMove(share, cairn.TaskSucceeded, cairn.Fault{})
		}
		for _, key := range slices.Collect(tx.instances.raw.scanIndexKeys(instancesNotPlain, string(r.ID)+"\x00")) {
			if snap := tx.Snapshot(getRow(tx.instances, key).Snapshot); snap != nil {
				tx.finishSnapshotDeletionEarly(share, snap)
			}
		}
		tx.finishResizeIfComplete(share.ID)
		tx.updateRecycleBinState(share.ID)
		tx.markTasksDirty(string(share.ID)) // The removal of a standby ends without a change of its row.
	}
}

// finishShareDeletionEarly hides a deleting share whose data is left only on unreachable replicas.
// It then is like one that was purged from the recycle bin: its name and quota are free.
func (tx *Tx) finishShareDeletionEarly(old *cairn.Share) {
	isLeft := false
	for r := range tx.ReplicasOf(old.ID) {
		switch {
		case r.Have.Presence != cairn.Present && r.Settled():
		case tx.canDeleteLater(old, r, ""):
			isLeft = true
		default:
			return
		}
	}
	if !isLeft {
		return
	}
	row := *old
	if row.Bin.At == 0 {
		tx.refundRecycledShare(old)
		row.Offer, row.Bin = cairn.Offer{}, cairn.Bin{At: tx.meta.At, Until: tx.meta.At}
	}
	row.Bin.Closed = true
	putRow(tx, tx.shares, &row)
	removeRow(tx, tx.addresses, string(row.ID))
	tx.deleteTemporaryCopySnapshot(&row)
	if task := tx.RunningRestore(row.ID); task != nil && task.Step == restoreDeleting {
		tx.endTask(task, cairn.TaskFailed, task.Fault)
	}
	tx.emitEvent("share.deleted", row.Project, row.Ref(), row.Name)
}

// finishSnapshotDeletionEarly drops a deleting snapshot that is left only on unreachable replicas,
// and reports whether it did. Their instances stay without it, like those of a temporary snapshot.
func (tx *Tx) finishSnapshotDeletionEarly(share *cairn.Share, snap *cairn.Snapshot) bool {
	if snap.Status != cairn.StatusDeleting {
		return false
	}
	left := slices.Collect(tx.InstancesOf(snap.ID))
	if len(left) == 0 || slices.ContainsFunc(left, func(i *cairn.SnapshotInstance) bool {
		return i.Want != cairn.Absent || !tx.canDeleteLater(share, tx.Replica(i.Replica), snap.ID)
	}) {
		return false
	}
	tx.dropSnapshot(snap)
	for _, i := range left {
		putRow(tx, tx.instances, i)
	}
	tx.emitEventForShare(share.ID, "snapshot.deleted", snap.Project, snap.Ref(), snap.Name, share.Name)
	return true
}

// warnIfDataRemains adds a warning to a deletion that is about to succeed although unreachable
// replicas still have the data.
func (tx *Tx) warnIfDataRemains(task *cairn.Task) {
	share := tx.Share(task.Share)
	if !OperationOf(task.Kind).isRemoval || share == nil {
		return
	}
	var pools []string
	for r := range tx.ReplicasOf(share.ID) {
		snapshot := cairn.SnapshotID(task.Subject)
		hasData := share.Status == cairn.StatusDeleting || tx.Instance(snapshot, r.ID) != nil || subjectReplica(task) == r.ID
		if hasData && tx.canDeleteLater(share, r, snapshot) {
			pools = append(pools, tx.poolLabelByID(r.Pool))
		}
	}
	if len(pools) > 0 {
		task.Warnings = strings.TrimSpace(task.Warnings + "\nthe data in pool " + strings.Join(pools, ", ") + " is unreachable, and will be deleted when the pool is back")
	}
}
