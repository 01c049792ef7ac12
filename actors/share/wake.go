package share

import (
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// Scheduled reports whether the node has snapshots of the share to cut or to delete, now or later.
func Scheduled(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return isHome(v, s, node) && isLive(s) && v.ScheduleOf(s) != (cairn.Schedule{})
}

// isHome reports whether the node has the active replica of the share, which may be nil.
func isHome(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	if s == nil {
		return false
	}
	active := v.Replica(s.Active)
	return active != nil && active.Node == node
}

// isLive reports whether the share is available and not in the recycle bin.
func isLive(s *cairn.Share) bool { return s.Status == cairn.StatusAvailable && !s.Deleted() }

// hasShortSteps reports whether Plan can return a short step for the node, now or as time passes.
func hasShortSteps(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return Scheduled(v, s, node) ||
		isRecycled(s) ||
		HasDeadline(v.Task(s.ID)) ||
		len(v.LeasesOf(s)) > 0 ||
		Moves(v, s, node)
}

// Woken yields the actors of the node that the changes concern; of nil, which is "everything may have changed", all of them.
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		for _, id := range concerned(v, node, changes) {
			s := v.Share(id)
			if !isHome(v, s, node) {
				continue
			}
			if hasShortSteps(v, s, node) && !yield(actors.Key{Kind: cairn.KindShare, ID: string(id)}) {
				return
			}
			if len(longSteps(v, s)) > 0 && !yield(actors.Key{Kind: KindWork, ID: string(id)}) {
				return
			}
		}
	}
}

func concerned(v *fsm.View, node cairn.NodeID, changes []fsm.Change) (shares []cairn.ShareID) {
	all := changes == nil
	for _, change := range changes {
		switch change.Table {
		case fsm.TableTypes:
			all = true
		case fsm.TableShares: // also when another replica becomes active
			shares = append(shares, cairn.ShareID(change.Key))
		case fsm.TableSnapshots:
			if s := v.Snapshot(cairn.SnapshotID(change.Key)); s != nil && s.Scheduled {
				shares = append(shares, s.Share)
			}
		case fsm.TableMoves, fsm.TableTasks:
			shares = append(shares, cairn.ShareID(change.Key))
		case fsm.TableRunningTasks:
			if task := v.TaskByID(cairn.TaskID(change.Key)); task != nil && (task.Kind == cairn.TaskBackup || task.Kind == cairn.TaskExport) {
				shares = append(shares, task.Share)
			}
		case fsm.TableReplicas: // the steps of a move or backup follow from them
			if r := v.Replica(cairn.ReplicaID(change.Key)); r != nil && (v.Move(r.Share).Running() || len(v.BackupsOf(r.Share)) > 0) {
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
