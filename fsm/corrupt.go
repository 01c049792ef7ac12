package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// MarkCorrupt records that a standby's data failed verification in a failover drill. The standby
// stays out of sync until ResyncReplica has discarded that data. The standby's node proposes the
// command.
type MarkCorrupt struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	Epoch   uint64 // epoch in which the failover test started
	Finding string
}

func (*MarkCorrupt) opCode() Op                  { return OpMarkCorrupt }
func (c *MarkCorrupt) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *MarkCorrupt) apply(tx *Tx) (string, error) {
	old := tx.Replica(c.Replica)
	switch {
	case old == nil || old.Node != c.Node || old.Epoch != c.Epoch || old.Role != cairn.RoleStandby:
		return "", wrapf(cairn.ErrStale, "replica %s: is not a standby on node %s in epoch %d", c.Replica, c.Node, c.Epoch)
	case old.Want.Presence != cairn.Present || !old.Corrupt.Healthy():
		return string(c.Replica), nil
	}
	share, node := tx.Share(old.Share), tx.Node(old.Node).Name
	if err := tx.checkNotMirrored(share, "it has no failover drills"); err != nil {
		return "", err
	}
	row := *old
	row.Corrupt = cairn.Fault{Code: cairn.FaultCorrupt, At: tx.meta.At, Message: truncateMessage("is corrupt: " + c.Finding + "; resync it to copy it again")}
	row.Have.Fault = row.Corrupt
	row.Generation++
	putRow(tx, tx.replicas, &row)
	tx.emitEvent("replica.corrupt", share.Project, row.Ref(), share.Name, tx.poolLabelByID(row.Pool), row.Corrupt.Message)
	tx.updateStandbySyncState(row.ID, false)
	if tx.isPromotionTarget(&row) {
		fault := row.Corrupt
		fault.Message = "the replica on node " + node + " " + fault.Message
		tx.cancelPromotion(tx.Task(share.ID), cairn.TaskFailed, fault)
	}
	return string(c.Replica), nil
}

// discardCorruptStandbyData makes a corrupt standby delete its data, unless some of it exists only
// there.
func (tx *Tx) discardCorruptStandbyData(r *cairn.Replica) error {
	share := tx.Share(r.Share)
	if err := tx.checkNoUniqueData(share, r); err != nil {
		return err
	}
	if clone := tx.cloneInProgressFrom(r); clone != nil {
		return wrapf(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", r.Ref(), clone.Ref())
	}
	tx.updateDesiredState(r, func(w *cairn.ReplicaWant) { w.Discard = true })
	tx.emitEvent("replica.discarding", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool))
	return nil
}

// finishCorruptDataDiscard clears the corruption fault of a standby that has deleted its data, so
// that the standby is copied again. The node receives no data before this step, so a standby
// without the fault never has corrupt data.
func (r *report) finishCorruptDataDiscard() {
	if !r.replica.Want.Discard || r.replica.Have.Presence != cairn.Absent {
		return
	}
	clearCorruptionFault(&r.replica)
	r.desiredChanged = true
	for _, old := range slices.Collect(r.InstancesOn(r.replica.ID)) {
		if snap := r.Snapshot(old.Snapshot); snap != nil && !snap.Diverged {
			row := *old
			row.Have, row.Locations = cairn.Absent, nil
			putRow(r.Tx, r.instances, &row)
		}
	}
}

func clearCorruptionFault(r *cairn.Replica) {
	r.Corrupt, r.Want.Discard = cairn.Fault{}, false
	if r.Have.Fault.Code == cairn.FaultCorrupt {
		r.Have.Fault = cairn.Fault{}
	}
}

// corruptError returns the error that rejects the promotion of a corrupt standby.
func (tx *Tx) corruptError(share *cairn.Share, r *cairn.Replica) error {
	return cairn.CauseReplicaCorrupt.Wrap(wrapf(cairn.ErrPrecondition, "%s: %s", r.Ref(), r.Corrupt.Message), share.Ref(), tx.Node(r.Node).Name, share.Project)
}
