package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// A revert or reimage replaces the data of the active replica, and a failover would undo that until
// the standbys have a later sync point. The task waits for them in cairn.StepReplicating, while the
// share is served. Task.Base is the last sync point that may have the old data.

// ReplicationTimeout limits that wait, because the task locks its share.
const ReplicationTimeout = 10 * time.Minute

// IsReplicating reports whether a task, which may be nil, waits only for standbys.
func IsReplicating(t *cairn.Task) bool { return t.Running() && t.Step == cairn.StepReplicating }

func (o *Operation) waitsForStandbys() bool { return slices.Contains(o.Steps, cairn.StepReplicating) }

func (o *Operation) writesData() bool { return o.effect == replacesData || o.waitsForStandbys() }

// TracksSyncPoints reports whether the share's replicas must report ReplicaHave.SyncPoint now.
func (v *View) TracksSyncPoints(id cairn.ShareID) bool {
	task := v.Task(id)
	return task.Running() && OperationOf(task.Kind).waitsForStandbys() && v.MirrorSet(id) == nil && v.hasVersion(replicationWaitVersion)
}

// recordLastOldSyncPoint sets Task.Base from a report that follows the change of the data.
func (tx *Tx) recordLastOldSyncPoint(active *cairn.Replica) {
	if tx.TracksSyncPoints(active.Share) {
		task := *tx.Task(active.Share)
		task.Base = max(task.Base, active.Have.SyncPoint) // A report of a fault may name none.
		tx.updateTask(&task)
	}
}

// standbysWithOldData returns the asynchronous standbys that have not reported the task's result.
func (v *View) standbysWithOldData(task *cairn.Task) []*cairn.Replica {
	move := v.Move(task.Share)
	return slices.DeleteFunc(slices.Collect(v.ReplicasOf(task.Share)), func(r *cairn.Replica) bool {
		isEmptyTarget := move.Running() && move.To == r.ID && r.Have.Presence != cairn.Present
		// A standby that is out of sync may have the sync points of an abandoned history.
		hasResult := r.State == cairn.ReplicaInSync && r.Have.SyncPoint > task.Base
		return r.Role == cairn.RoleActive || r.Want.Presence != cairn.Present || isEmptyTarget || hasResult
	})
}

// hasStandbyToWaitFor reports whether a standby lacks the task's result, and can receive it.
func (v *View) hasStandbyToWaitFor(task *cairn.Task) bool {
	return v.TracksSyncPoints(task.Share) && slices.ContainsFunc(v.standbysWithOldData(task), func(r *cairn.Replica) bool {
		return r.Have.Fault.Healthy() && v.Node(r.Node).State == cairn.NodeUp
	})
}

// replicateOrSucceed continues a revert or reimage that is complete on the active replica. If it
// returns true, the task waits, and the caller must request new reports from all replicas.
func (tx *Tx) replicateOrSucceed(task *cairn.Task) bool {
	if !tx.hasStandbyToWaitFor(task) {
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		return false
	}
	row := *task
	row.Step, row.Fault, row.Deadline = cairn.StepReplicating, cairn.Fault{}, tx.meta.At+int64(ReplicationTimeout)
	tx.updateTask(&row)
	return true
}

// finishReplicationWait ends the share's task if waiting longer would not help.
func (tx *Tx) finishReplicationWait(id cairn.ShareID) {
	task := tx.Task(id)
	if !IsReplicating(task) {
		return
	}
	active := tx.Replica(tx.Share(id).Active)
	hasSyncPointFailed := active.Settled() && active.Have.SyncPoint <= task.Base
	if hasSyncPointFailed || !tx.hasStandbyToWaitFor(task) {
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	}
}

// interruptReplicationWait ends the wait before a failover, if the standby's newest sync point has
// the new data. Repeating a revert would destroy what clients have written since.
func (tx *Tx) interruptReplicationWait(to *cairn.Replica, point cairn.SnapshotID) {
	if task := tx.Task(to.Share); IsReplicating(task) && point > task.Base {
		row := *to
		row.Have.SyncPoint = point
		putRow(tx, tx.replicas, &row)
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	}
}

// warnIfFailoverWouldUndo adds a warning to a task that is about to succeed, and to its parent, if a
// failover would lose the data that the task has written.
func (tx *Tx) warnIfFailoverWouldUndo(task *cairn.Task) {
	if !OperationOf(task.Kind).writesData() || task.Share == "" || !tx.hasVersion(replicationWaitVersion) {
		return
	}
	share := tx.Share(task.Share)
	risk := cmp.Or(tx.groupFailoverRisk(share, task), tx.standbyFailoverRisk(task))
	if risk == "" {
		return
	}
	tx.emitEvent("task.unreplicated", share.Project, share.Ref(), task.Kind, share.Name, risk)
	warning := "\n" + share.Ref().String() + ": a failover would undo the " + string(task.Kind) + ": " + risk
	task.Warnings = strings.TrimSpace(task.Warnings + warning)
	if parent := getRow(tx.running, string(task.Parent)); parent != nil {
		row := *parent
		row.Warnings = strings.TrimSpace(row.Warnings + warning)
		tx.updateTask(&row)
	}
}

// standbyFailoverRisk describes the standbys that lack the task's result, or returns "".
func (v *View) standbyFailoverRisk(task *cairn.Task) string {
	var nodes []string
	for _, r := range v.standbysWithOldData(task) {
		nodes = append(nodes, v.Node(r.Node).Name)
	}
	switch set := v.MirrorSet(task.Share); {
	case len(nodes) == 0, set != nil && len(set.Members) > 1: // A member would take over.
		return ""
	case set != nil:
		return "no mirror is in sync yet, so do not force one"
	}
	return "it has not reached node " + strings.Join(nodes, ", ") + " yet; check the lag of the replicas"
}

// groupFailoverRisk describes the group snapshot to which a failover would return instead of the
// task's result, or returns "".
func (v *View) groupFailoverRisk(share *cairn.Share, task *cairn.Task) string {
	if target := v.GroupFailoverTarget(share); target == "" || target == task.Snapshot {
		return ""
	}
	return "group " + v.Group(share.Group).Name + " fails over to its newest snapshot; create a new one"
}
