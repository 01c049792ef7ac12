package placement

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Census counts the active replicas of each node.
//
// Deprecated: Use [fsm.View.CountOn]. [Candidates] no longer needs a count.
type Census struct{}

// Leaders returns the number of active replicas of each node that has one.
func (*Census) Leaders(v *fsm.View) map[cairn.NodeID]int {
	leaders := make(map[cairn.NodeID]int)
	for r := range v.Replicas() {
		if r.Role == cairn.RoleActive {
			leaders[r.Node]++
		}
	}
	return leaders
}
