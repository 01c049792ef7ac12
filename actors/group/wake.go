package group

import (
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// KeysToWake yields the keys of the node's group actors that the changes affect. nil changes mean
// that anything may have changed. A new coordinator needs no wake for a pending group snapshot,
// because a change of coordinator fails the snapshot.
func KeysToWake(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		for _, id := range affectedGroups(v, changes) {
			if (len(pendingSnapshots(v, node, id)) > 0 || ownsSnapshotSchedule(v, v.Group(id), node) || isSupervisingGroupTask(v, node, id)) && !yield(actors.Key{Kind: cairn.KindGroup, ID: string(id)}) {
				return
			}
		}
	}
}

func affectedGroups(v *fsm.View, changes []fsm.Change) (groups []cairn.GroupID) {
	if changes == nil {
		for g := range v.Groups("") {
			groups = append(groups, g.ID)
		}
	}
	for _, change := range changes {
		switch change.Table {
		case fsm.TableGroups:
			groups = append(groups, cairn.GroupID(change.Key))
		case fsm.TableGroupSnapshots:
			if gs := v.GroupSnapshot(cairn.GroupSnapshotID(change.Key)); gs != nil {
				groups = append(groups, gs.Group)
			}
		case fsm.TableTasks:
			if task := v.Task(cairn.ShareID(change.Key)); task.Running() && task.Group != "" {
				groups = append(groups, task.Group)
			}
		case fsm.TableShares:
			// The group's actor runs on the node of its first share's active replica, so a share
			// change may move the actor.
			if s := v.Share(cairn.ShareID(change.Key)); s != nil && s.Group != "" {
				groups = append(groups, s.Group)
			}
		}
	}
	return groups
}
