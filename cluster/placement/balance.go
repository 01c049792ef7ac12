package placement

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// imbalanceThreshold is the minimum difference in utilization between two pools for a replica
	// to move. It keeps a balanced cluster stable.
	imbalanceThreshold = 0.1
	// maxMovesPerPlan limits the length of a plan. A longer plan would be outdated before it
	// finishes, because shares are created and deleted meanwhile.
	maxMovesPerPlan = 100
)

// Shift is a planned move of one replica to another pool.
type Shift struct {
	Share *cairn.Share
	From  *cairn.Replica
	To    cairn.PoolID
}

// Balance returns a sequence of replica moves. The first ones spread the shares that the loss of one
// zone would stop. The others even out pool utilization: each tries the pools from fullest to
// emptiest, and moves the largest replica that fits into a much emptier pool, also of its own
// node. They move at most one replica per share, and never into a zone that has more of its replicas.
func Balance(v *fsm.View, candidates []Candidate) (shifts []Shift) {
	pools := slices.Clone(candidates)
	done := make(map[cairn.ShareID]bool)
	add := func(next Shift) {
		shifts = append(shifts, next)
		done[next.Share.ID] = true
		for i := range pools {
			switch pools[i].Pool.ID {
			case next.From.Pool:
				pools[i].Provisioned -= next.Share.Size
			case next.To:
				pools[i].Provisioned += next.Share.Size
			}
		}
	}
	for share := range crowdedShares(v) {
		if len(shifts) >= maxMovesPerPlan {
			break
		}
		for _, next := range planSpread(v, share, func() []Candidate { return pools }) {
			if canMoveReplica(v, share, next.From) {
				add(next)
			}
		}
	}
	for len(shifts) < maxMovesPerPlan {
		slices.SortFunc(pools, func(a, b Candidate) int {
			return cmp.Or(cmp.Compare(utilization(b, 0), utilization(a, 0)), cmp.Compare(a.Pool.ID, b.Pool.ID))
		})
		next := findNextReplicaMove(v, pools, done)
		if next == nil {
			break
		}
		add(*next)
	}
	return shifts
}

// utilization returns the fraction of the pool's capacity that is provisioned after adding extra
// bytes.
func utilization(c Candidate, extra int64) float64 {
	total := c.Pool.Provisionable()
	if total <= 0 {
		return 0
	}
	return float64(c.Provisioned+extra) / float64(total)
}

// findNextReplicaMove returns the next replica move, or nil if the pools are balanced.
func findNextReplicaMove(v *fsm.View, pools []Candidate, done map[cairn.ShareID]bool) *Shift {
	for _, full := range pools {
		replicas := slices.SortedFunc(v.ReplicasIn(full.Pool.ID), func(a, b *cairn.Replica) int {
			return cmp.Or(cmp.Compare(b.Want.Size, a.Want.Size), cmp.Compare(a.ID, b.ID))
		})
		for _, r := range replicas {
			share := v.Share(r.Share)
			if done[share.ID] || !canMoveReplica(v, share, r) || utilization(full, 0)-utilization(pools[len(pools)-1], share.Size) < imbalanceThreshold {
				continue
			}
			req := MoveRequest(v, share, r).WithNodeOf(r)
			req.applyStoredConstraints(v, share)
			if v.IsOffSite(r) {
				req.Zones = []string{full.zone()}
			}
			emptier := slices.DeleteFunc(slices.Clone(pools), func(c Candidate) bool {
				return utilization(full, 0)-utilization(c, share.Size) < imbalanceThreshold
			})
			if to, err := Place(req, emptier); err == nil && !to.IsSlow() && req.countInZone(v.Node(to.Node).Zone) <= req.countInZone(full.zone()) {
				return &Shift{share, r, to.ID}
			}
		}
	}
	return nil
}

// canMoveReplica reports whether a replica can be moved now.
func canMoveReplica(v *fsm.View, share *cairn.Share, r *cairn.Replica) bool {
	node := v.Node(r.Node)
	return share.Network == "" && !share.Deleted() && share.Status == cairn.StatusAvailable && r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && node != nil && node.State == cairn.NodeUp &&
		!v.Task(share.ID).Running() && !v.Move(share.ID).Running() && (r.ID != share.Active || v.CheckCanLeaveNode(share) == nil)
}
