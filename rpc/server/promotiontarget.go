package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// chooseStandby returns the replica that the request names, or by default the best in-sync standby.
func chooseStandby(v *fsm.View, share *cairn.Share, text string) (*cairn.Replica, error) {
	if text != "" {
		return findShareReplica(v, share, text)
	}
	if ranked := rankStandbys(v, share); len(ranked) > 0 {
		return ranked[0], nil
	}
	var states []string
	for r := range v.ReplicasOf(share.ID) {
		states = append(states, nodeName(v, r.Node)+" "+string(r.State))
	}
	return nil, fmt.Errorf("%s %s: no replica is in sync (%s): %w", share.Ref().Kind, share.Name, strings.Join(states, ", "), cairn.ErrPrecondition)
}

// rankStandbys returns the in-sync standbys on nodes that are not draining, the best first.
func rankStandbys(v *fsm.View, share *cairn.Share) (rows []*cairn.Replica) {
	for _, c := range (policy.Roles{View: v, Now: time.Now()}).Rank(policy.Candidates(v, share)) {
		if c.IsInSync() && !c.Node.Draining {
			rows = append(rows, c.Row)
		}
	}
	return rows
}

// choosePromotionTarget returns the standby for a planned promotion: the requested one, or by
// default the best one. A standby is not chosen if its node reports that it could not take over.
// This avoids pausing clients for a promotion that would fail.
func (s *Server) choosePromotionTarget(ctx context.Context, v *fsm.View, share *cairn.Share, text string) (*cairn.Replica, error) {
	row, err := chooseStandby(v, share, text)
	if err != nil || row.State != cairn.ReplicaInSync {
		return row, err
	}
	rows := []*cairn.Replica{row}
	if text == "" {
		rows = rankStandbys(v, share)
	}
	states := s.fetchSyncStates(ctx, v, rows)
	if i := slices.IndexFunc(rows, func(r *cairn.Replica) bool { return promotionBlocker(v, r, states[r.ID]) == "" }); i >= 0 {
		return rows[i], nil
	}
	return nil, fmt.Errorf("%s: the replica on node %s %s; fix that, or promote another replica: %w",
		share.Ref(), nodeName(v, row.Node), promotionBlocker(v, row, states[row.ID]), cairn.ErrPrecondition)
}

// checkOptionalPromotion rejects a promotion that the cluster would undo, or that exceeds the budget.
func checkOptionalPromotion(v *fsm.View, share *cairn.Share, to *cairn.Replica) error {
	roles := policy.Roles{View: v, Now: time.Now()}
	if c := roles.Improve(share, []policy.Candidate{policy.NewCandidate(v, to)}); c.To == nil {
		return fmt.Errorf("%s: stays on its node: %s: %w", share.Ref(), c.Text, cairn.ErrPrecondition)
	}
	return nil
}

// promotionBlocker returns why a standby could not take over even if it were in sync, or "" if it
// could.
func promotionBlocker(v *fsm.View, r *cairn.Replica, state *SyncState) string {
	if !r.Corrupt.Healthy() {
		return "is corrupt"
	}
	return queriedCandidate(v, r, state).Obstacle
}

// queriedCandidate rates a standby with the state that its node has reported, which may be nil.
func queriedCandidate(v *fsm.View, r *cairn.Replica, state *SyncState) policy.Candidate {
	c := policy.NewCandidate(v, r)
	if state != nil {
		c.AddObstacle(state.Obstacle)
	}
	return c
}
