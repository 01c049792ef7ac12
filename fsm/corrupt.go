package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// MarkCorrupt records that a drill could not confirm the data of a standby. The standby is not in
// sync until ResyncReplica has discarded that data. Its node proposes the command.
type MarkCorrupt struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	Epoch   uint64 // in which the drill started
	Finding string
}

func (*MarkCorrupt) op() Op           { return OpMarkCorrupt }
func (c *MarkCorrupt) target() string { return "replica/" + string(c.Replica) }

func (c *MarkCorrupt) apply(tx *Tx) (string, error) {
	old := tx.Replica(c.Replica)
	switch {
	case old == nil || old.Node != c.Node || old.Epoch != c.Epoch || old.Role != cairn.RoleStandby:
		return "", cause(cairn.ErrStale, "replica %s: is not a standby on node %s in epoch %d", c.Replica, c.Node, c.Epoch)
	case old.Want.Presence != cairn.Present || !old.Corrupt.Healthy():
		return string(c.Replica), nil
	}
	share, node := tx.Share(old.Share), tx.Node(old.Node).Name
	row := *old
	row.Corrupt = cairn.Fault{Code: cairn.FaultCorrupt, At: tx.meta.At, Message: brief("is corrupt: " + c.Finding + "; resync it to copy it again")}
	row.Have.Fault = row.Corrupt
	row.Generation++
	put(tx, tx.replicas, &row)
	tx.event("replica.corrupt", share.Project, row.Ref(), share.Name, tx.labelOf(row.Pool), row.Corrupt.Message)
	tx.settleState(row.ID, false)
	if tx.promotes(&row) {
		fault := row.Corrupt
		fault.Message = "the replica on node " + node + " " + fault.Message
		tx.callOff(tx.Task(share.ID), cairn.TaskFailed, fault)
	}
	return string(c.Replica), nil
}

// discardCorrupt makes a corrupt standby delete its data, unless some of it exists only there.
func (tx *Tx) discardCorrupt(r *cairn.Replica) error {
	share := tx.Share(r.Share)
	if err := tx.holdsNothingAlone(share, r); err != nil {
		return err
	}
	if clone := tx.cloningFrom(r); clone != nil {
		return cause(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", r.Ref(), clone.Ref())
	}
	tx.wantOf(r, func(w *cairn.ReplicaWant) { w.Discard = true })
	tx.event("replica.discarding", share.Project, r.Ref(), share.Name, tx.labelOf(r.Pool))
	return nil
}

// discarded turns a corrupt standby whose data is gone into one that has yet to be copied. The node
// receives nothing before this step, so no corrupt data outlives the mark.
func (r *report) discarded() {
	if !r.replica.Want.Discard || r.replica.Have.Presence != cairn.Absent {
		return
	}
	clearCorrupt(&r.replica)
	r.wants = true
	for _, old := range slices.Collect(r.InstancesOn(r.replica.ID)) {
		if snap := r.Snapshot(old.Snapshot); snap != nil && !snap.Diverged {
			row := *old
			row.Have, row.Locations = cairn.Absent, nil
			put(r.Tx, r.instances, &row)
		}
	}
}

func clearCorrupt(r *cairn.Replica) {
	r.Corrupt, r.Want.Discard = cairn.Fault{}, false
	if r.Have.Fault.Code == cairn.FaultCorrupt {
		r.Have.Fault = cairn.Fault{}
	}
}

// corruptError rejects the promotion of a corrupt standby.
func (tx *Tx) corruptError(share *cairn.Share, r *cairn.Replica) error {
	return cairn.CauseReplicaCorrupt.Wrap(cause(cairn.ErrPrecondition, "%s: %s", r.Ref(), r.Corrupt.Message), share.Ref(), tx.Node(r.Node).Name, share.Project)
}
