package group

import (
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// Woken yields the actors of the node that the changes concern; of nil, which is "everything may have changed", all of them. When a group
// snapshot gets another home, it has failed.
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return func(yield func(actors.Key) bool) {
		for _, id := range concerned(v, changes) {
			if (len(pending(v, node, id)) > 0 || scheduled(v, v.Group(id), node) || hasTasks(v, node, id)) && !yield(actors.Key{Kind: cairn.KindGroup, ID: string(id)}) {
				return
			}
		}
	}
}

func concerned(v *fsm.View, changes []fsm.Change) (groups []cairn.GroupID) {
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
			if of := v.GroupSnapshot(cairn.GroupSnapshotID(change.Key)); of != nil {
				groups = append(groups, of.Group)
			}
		case fsm.TableTasks:
			if task := v.Task(cairn.ShareID(change.Key)); task.Running() && task.Group != "" {
				groups = append(groups, task.Group)
			}
		case fsm.TableShares: // the first member may have become active on another node
			if s := v.Share(cairn.ShareID(change.Key)); s != nil && s.Group != "" {
				groups = append(groups, s.Group)
			}
		}
	}
	return groups
}
