package policy

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Margin is how many more failures of nodes or pools a share can take and still serve its clients.
// It is negative if they wait.
type Margin struct {
	Now int
	// Expected is the margin once the replicas that are catching up are in sync. If it is negative,
	// clients wait until a lost replica returns or is replaced.
	Expected int
	// Desired is the margin with all the replicas that the share should have.
	Desired int
	// Copies is the number of nodes that have its current data.
	Copies int
}

// MarginOf returns the margin of a share.
func MarginOf(view *fsm.View, s *cairn.Share) Margin {
	m := Margin{Now: view.SpareCopies(s), Copies: view.CountWorkingCopies(s)}
	needed := m.Copies - m.Now
	m.Desired = view.DesiredReplicas(s) - int(s.MissingAsyncStandbys) - needed
	var nodes []cairn.NodeID
	for r := range view.ReplicasOf(s.ID) {
		canCatchUp := r.Want.Presence == cairn.Present && r.Have.Fault.Healthy() && r.Corrupt.Healthy()
		switch {
		case r.IsAsync:
			// The two replicas of a move count as one.
			if move := view.Move(s.ID); r.Want.Presence == cairn.Present && !r.IsReplaced && (!move.Running() || move.To != r.ID) {
				m.Desired--
			}
		case !view.IsLost(r) && (r.State != cairn.ReplicaOutOfSync || canCatchUp) && !slices.Contains(nodes, r.Node):
			nodes = append(nodes, r.Node)
		}
	}
	m.Expected = len(nodes) - needed
	return m
}

// Compare orders the more endangered share first.
func (m Margin) Compare(other Margin) int { return cmp.Or(m.Now-other.Now, m.Copies-other.Copies) }

// HasWaitingClients reports whether the clients of a share wait for a mirror or for space.
func HasWaitingClients(view *fsm.View, s *cairn.Share) bool {
	return MarginOf(view, s).Now < 0 || FindFullReplica(view, s) != nil
}

// HasLostItsSpare reports whether the removal of a replica has left a share without the margin that
// its type gives to new shares. A number that a user has chosen does not count.
func HasLostItsSpare(view *fsm.View, s *cairn.Share) bool {
	if s.ReducedAt == 0 || s.Deleted() || s.Status != cairn.StatusAvailable {
		return false
	}
	t := view.Type(s.Type)
	minCopies, _ := t.MinCopies() // A stored type is valid.
	return t.DefaultReplicas() > minCopies && MarginOf(view, s).Desired <= 0
}
