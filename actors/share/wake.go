package share

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// HasSnapshotSchedule reports whether the share is available and has a snapshot schedule, and the
// given node is responsible for running that schedule.
func HasSnapshotSchedule(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return isActiveOn(v, s, node) && isAvailableAndNotRecycled(s) && v.ScheduleOf(s) != (cairn.Schedule{})
}

// isActiveOn reports whether the share's active replica is on node. The share may be nil.
func isActiveOn(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	if s == nil {
		return false
	}
	active := v.Replica(s.Active)
	return active != nil && active.Node == node
}

// isAvailableAndNotRecycled reports whether the share is available and not in the recycle bin.
func isAvailableAndNotRecycled(s *cairn.Share) bool {
	return s.Status == cairn.StatusAvailable && !s.Deleted()
}

// mayPlanCommands reports whether this node may have a command to propose for the share. The
// command may be due now, or become due later without any state change.
func mayPlanCommands(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return HasSnapshotSchedule(v, s, node) ||
		isRecycled(s) ||
		HasDeadline(v.Task(s.ID)) ||
		fsm.IsReplicating(v.Task(s.ID)) ||
		len(v.ImportsAndExportsOf(s)) > 0 ||
		v.SurplusStandby(s) != nil || v.RetiringThirdReplica(s) != nil ||
		v.HasVerification(s.ID) || len(v.VerifiedTasks(s)) > 0 ||
		HasRunningMove(v, s, node)
}

// KeysToWake yields the keys of the node's share actors that the changes affect. nil changes mean
// that anything may have changed.
func KeysToWake(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		for _, id := range affectedShares(v, node, changes) {
			s := v.Share(id)
			if !isActiveOn(v, s, node) {
				continue
			}
			if mayPlanCommands(v, s, node) && !yield(actors.Key{Kind: cairn.KindShare, ID: string(id)}) {
				return
			}
			if len(longRunningSteps(v, s)) > 0 && !yield(actors.Key{Kind: KindWork, ID: string(id)}) {
				return
			}
		}
	}
}

func affectedShares(v *fsm.View, node cairn.NodeID, changes []fsm.Change) (shares []cairn.ShareID) {
	all := changes == nil
	for _, change := range changes {
		switch change.Table {
		case fsm.TableTypes:
			all = true
		case fsm.TableNodes: // A retirement can leave a replica without another place.
			all = all || slices.ContainsFunc(slices.Collect(v.Nodes()), func(n *cairn.Node) bool { return n.IsRetiring })
		case fsm.TableProjects: // Shares inherit the project's backup plan.
			for s := range v.Shares(cairn.ProjectID(change.Key)) {
				shares = append(shares, s.ID)
			}
		case fsm.TableShares: // The share row also changes when another replica becomes active.
			shares = append(shares, cairn.ShareID(change.Key))
		case fsm.TableSnapshots:
			if s := v.Snapshot(cairn.SnapshotID(change.Key)); s != nil && s.Scheduled {
				shares = append(shares, s.Share)
			}
		case fsm.TableMoves, fsm.TableTasks:
			shares = append(shares, cairn.ShareID(change.Key))
		case fsm.TableRunningTasks:
			if task := v.TaskByID(cairn.TaskID(change.Key)); task != nil && (fsm.OperationOf(task.Kind).Runner == fsm.RunByShare || v.HasVerification(task.Share)) {
				shares = append(shares, task.Share)
			}
		case fsm.TableReplicas: // The next step of a move or backup depends on the replicas.
			if r := v.Replica(cairn.ReplicaID(change.Key)); r != nil && (dependsOnReplicas(v.Move(r.Share)) || v.HasVerification(r.Share) || len(v.RunningBackupsOf(r.Share)) > 0) {
				shares = append(shares, r.Share)
			}
		}
	}
	if !all {
		return shares
	}
	shares = nil
	for r := range v.ReplicasOn(node) {
		shares = append(shares, r.Share)
	}
	return shares
}

// dependsOnReplicas reports whether a move, which may be nil, can have a next step. A rebuild that
// has ended may still have to remove the old replica.
func dependsOnReplicas(m *cairn.Move) bool { return m != nil && (m.Running() || m.Lost) }
