package share

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// FindFullReplica returns the replica to move if a synchronous volume waits for space, or nil. Its
// writes are held back, so that replica stays in sync and never counts as lost.
func FindFullReplica(view *fsm.View, s *cairn.Share) (full *cairn.Replica) {
	set := view.MirrorSet(s.ID)
	if set == nil || len(set.Members) < 2 || !view.Replica(s.Active).Have.LacksSpace {
		return nil
	}
	for _, id := range set.Members {
		switch r := view.Replica(id); {
		case !handover.IsPoolFull(view.Pool(r.Pool)) || view.MustRetain(s, r):
		case id != s.Active:
			return r
		case view.Type(s.Type).Failover == cairn.FailoverAuto && CanClientsFollow(view, s):
			full = r // The primary comes last, because its clients have to reconnect.
		}
	}
	return full
}

// planMoveOffFullPool plans an ordinary move, which removes the replica only if it is spare by then.
func (p *planner) planMoveOffFullPool() {
	after := p.view.RebuildAfter(p.view.Type(p.share.Type))
	if from := FindFullReplica(p.view, p.share); from != nil && after > 0 && p.Telemetry.FullFor[p.share.ID] >= after {
		p.planMoveOffNode(LeaveFullPool, from, p.describeFullPool(from))
	}
}

func (p *planner) describeFullPool(r *cairn.Replica) string {
	return "pool " + p.view.Node(r.Node).Name + "/" + p.view.Pool(r.Pool).Name + ", which has a replica, is full"
}
