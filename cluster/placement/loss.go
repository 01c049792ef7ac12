package placement

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Loss describes the effect on a share of losing one replica with its node.
type Loss struct {
	Share *cairn.Share
	Lost  *cairn.Replica
	// Active is the replica that would serve the share afterwards. It is nil if no complete replica
	// remains, which means that the data is lost.
	Active *cairn.Replica
	// Pool is where a replacement replica would be placed. If there is no such pool, it is "" and
	// Reason says why.
	Pool   cairn.PoolID
	Reason string
}

// SimulateNodeLoss predicts what happens to the replicas on the given nodes if those nodes are lost
// permanently. The result is ordered by project and share name. candidates lists all pools. Each
// replacement replica reduces the capacity available to later ones.
func SimulateNodeLoss(v *fsm.View, nodes []cairn.NodeID, candidates []Candidate) (losses []Loss) {
	left := slices.DeleteFunc(slices.Clone(candidates), func(c Candidate) bool { return slices.Contains(nodes, c.Pool.Node) })
	for share := range v.Shares("") {
		var lost, others []*cairn.Replica
		for r := range v.ReplicasOf(share.ID) {
			if slices.Contains(nodes, r.Node) {
				lost = append(lost, r)
			} else {
				others = append(others, r)
			}
		}
		for _, r := range lost {
			loss := Loss{Share: share, Lost: r, Active: bestSurvivingReplica(v, share, others)}
			if loss.Active == nil {
				loss.Reason = "there is no other complete replica to copy"
			} else {
				loss.placeReplacementReplica(v, others, left)
			}
			losses = append(losses, loss)
		}
	}
	return losses
}

// SurvivesWithoutOperator reports whether the share stays available, or fails over, without an
// operator.
func (l *Loss) SurvivesWithoutOperator(v *fsm.View) bool {
	return l.Active != nil && (l.Active.State == cairn.ReplicaActive || l.Active.State == cairn.ReplicaInSync && v.Type(l.Share.Type).Failover == cairn.FailoverAuto)
}

// bestSurvivingReplica returns the surviving replica that would serve the share. It prefers the
// active replica, then one that is in sync, then one that is out of sync.
func bestSurvivingReplica(v *fsm.View, share *cairn.Share, left []*cairn.Replica) *cairn.Replica {
	for _, state := range []cairn.ReplicaState{cairn.ReplicaActive, cairn.ReplicaInSync, cairn.ReplicaOutOfSync} {
		for _, r := range left {
			if node := v.Node(r.Node); r.State == state && r.Have.Presence == cairn.Present && node != nil && node.State == cairn.NodeUp {
				return r
			}
		}
	}
	return nil
}

// placeReplacementReplica chooses a pool for the replica that replaces a lost one. It adds the
// share's size to that pool's provisioned bytes, for later placements to see.
func (l *Loss) placeReplacementReplica(v *fsm.View, others []*cairn.Replica, left []Candidate) {
	req := ReplicaRequest(v, l.Share)
	req.Driver = requiredDriver(req.Type, v.Pool(l.Active.Pool))
	req.removeZone(v.Node(l.Lost.Node).Zone)
	for _, r := range others {
		req.Apart = append(req.Apart, r.Node)
	}
	pool, err := Place(req, left)
	if err != nil {
		l.Reason = err.Error()
		return
	}
	l.Pool = pool.ID
	for i := range left {
		if left[i].Pool.ID == pool.ID {
			left[i].Provisioned += l.Share.Size
		}
	}
}
