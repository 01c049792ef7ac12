package saver

import (
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// Deprecated: Use [HasBackupPlan].
func Planned(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool { return HasBackupPlan(v, s, node) }

// Deprecated: Use [KeysToWake].
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return KeysToWake(v, node, changes)
}
