package share

import (
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// Deprecated: Use [HasRunningMove].
func Moves(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool { return HasRunningMove(v, s, node) }

// Deprecated: Use [HasSnapshotSchedule].
func Scheduled(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return HasSnapshotSchedule(v, s, node)
}

// Deprecated: Use [KeysToWake].
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return KeysToWake(v, node, changes)
}

// Deprecated: The plan reads the role failures of a server's shares from the replicated state.
type ServerHistory struct {
	Abandoned map[cairn.ReplicaID]bool
	Tried     map[cairn.ReplicaID]bool
}
