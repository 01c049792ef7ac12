package cleanstop

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// maxPromotions limits concurrent promotions, which prolong each other's pauses.
const maxPromotions = 16

// attempt identifies a promotion that is not repeated, because each one pauses clients. The shares of
// a share server have one attempt.
type attempt struct {
	subject string
	target  cairn.NodeID
}

func attemptOf(s *cairn.Share, target cairn.NodeID) attempt {
	return attempt{cmp.Or(string(s.Server), string(s.ID)), target}
}

// handOverShares promotes standbys until nothing is left to wait for.
func (s *stop) handOverShares(ctx context.Context) error {
	fewest := s.countRemainingShares()
	if fewest == 0 {
		return nil
	}
	s.load = policy.CountRoles(s.Machine().View())
	startedAt, succeededAt := time.Now(), time.Now()
	for pause := settleTime; ; pause = pollInterval {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
		// Check before the read, which is slow if the leader has exited.
		if s.countRemainingShares() == 0 {
			return nil
		}
		isWaiting, err := true, s.reportAndCatchUp(ctx)
		if remaining := s.countRemainingShares(); remaining < fewest && s.deadline != nil {
			fewest, startedAt = remaining, time.Now()
			s.deadline.Reset(timeout)
		}
		if err == nil {
			isWaiting, err = s.startPromotions(ctx, time.Since(startedAt))
		}
		switch {
		case err == nil && isWaiting:
			succeededAt = time.Now()
		case err == nil:
			s.logRemainingShares()
			return nil
		case errors.Is(err, cairn.ErrUnknownOutcome): // The next read shows the outcome.
		case time.Since(succeededAt) >= electionTimeout:
			return err
		}
	}
}

func (s *stop) countRemainingShares() int {
	served, promotions := s.listShares(s.Machine().View())
	return len(served) + promotions
}

// listShares returns the shares of this node that a stop would fail over or whose group snapshot it
// could fail, and the number of running promotions that involve the node.
func (s *stop) listShares(view *fsm.View) (served []*cairn.Share, promotions int) {
	hasQuorum := s.Status().HasQuorumAfterStop()
	for r := range view.ReplicasOn(s.self) {
		switch row := view.Share(r.Share); {
		case view.RunningPromotion(row.ID) != nil:
			promotions++
		case !hasQuorum || row.Active != r.ID || row.Deleted():
		case wouldFailOver(view, row) || row.Group != "":
			served = append(served, row)
		}
	}
	return served, promotions
}

func wouldFailOver(view *fsm.View, s *cairn.Share) bool {
	return view.Type(s.Type).Failover == cairn.FailoverAuto && len(policy.Candidates(view, s)) > 0
}

// startPromotions starts the promotions that are possible now, and reports whether the stop has to wait.
func (s *stop) startPromotions(ctx context.Context, elapsed time.Duration) (isWaiting bool, _ error) {
	mayWait := elapsed < busyTimeout
	// The draft keeps rejected commands out of the log, and shows which shares a server takes along.
	draft := s.Machine().Draft()
	served, promotions := s.listShares(draft.View)
	for _, row := range served {
		if promotions >= maxPromotions || elapsed >= startTimeout {
			break
		}
		// A promotion would wait for the snapshot too, but with its clients paused.
		if mayWait && isTakingSnapshot(draft.View, row) {
			isWaiting = true
			continue
		}
		for _, to := range s.findTargets(draft.View, row) {
			c := &fsm.HandOverShare{Node: s.self, Promotion: *policy.Choice{To: &to}.Promotion(cairn.TaskID(uuid.Must(uuid.NewV7()).String()))}
			if err := draft.Try(s.newMeta(), c).Err; err != nil {
				isWaiting = isWaiting || mayWait && (errors.Is(err, cairn.ErrBusy) || errors.Is(err, cairn.ErrStale))
				continue
			}
			result, err := s.Apply(ctx, s.newMeta(), c)
			if err != nil {
				return true, err
			}
			if result.Err == nil { // Otherwise the state has changed, and the next round decides again.
				s.tried[attemptOf(row, to.Node.ID)] = true
				s.load[to.Node.ID] += countSharesThatMoveWith(draft.View, row)
			}
			promotions++
			break
		}
	}
	return isWaiting || promotions > 0, nil
}

// countSharesThatMoveWith returns the number of shares of the share's server, or 1 if it has none.
func countSharesThatMoveWith(view *fsm.View, s *cairn.Share) int {
	if server := view.ShareServer(s.Server); server != nil {
		return len(slices.Collect(view.LiveSharesOfServer(server)))
	}
	return 1
}

func isTakingSnapshot(view *fsm.View, s *cairn.Share) bool {
	for snap := range view.SnapshotsOf(s.ID) {
		if snap.Status == cairn.StatusCreating && snap.Fault.Healthy() {
			return true
		}
	}
	return false
}

// findTargets returns the standbys that could take over, the best first.
func (s *stop) findTargets(view *fsm.View, row *cairn.Share) []policy.Candidate {
	if !handover.CanHandOverAtStop(view, row, s.self) {
		return nil
	}
	untried := slices.DeleteFunc(policy.Candidates(view, row), func(to policy.Candidate) bool { return !to.IsReady() || s.tried[attemptOf(row, to.Node.ID)] })
	return policy.Roles{View: view, Now: time.Now(), Load: s.load}.Rank(untried)
}

func (s *stop) logRemainingShares() {
	view := s.Machine().View()
	served, _ := s.listShares(view)
	served = slices.DeleteFunc(served, func(row *cairn.Share) bool { return !wouldFailOver(view, row) })
	if len(served) > 0 {
		s.logger.Warn("stop: some shares or volumes were not handed over: they are busy, too few standbys are ready, or their clients cannot follow",
			"count", len(served), "first", served[0].Ref().String())
	}
}
