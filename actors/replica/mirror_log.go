package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// logBudget returns the budget for the write logs of a local pool.
func (a *Actor) logBudget(id cairn.PoolID) *writelog.Budget {
	var size int64
	if row := a.cfg.Viewer.View().Pool(id); row != nil {
		size = row.Total
	}
	a.spaces.mu.Lock()
	defer a.spaces.mu.Unlock()
	if a.spaces.logs[id] == nil {
		a.spaces.logs[id] = writelog.NewBudget(size)
	}
	return a.spaces.logs[id]
}

// usesDataWithoutLog reports whether the replica may have a write log, and something other than package
// mirror is about to use its data.
func (s *subject) usesDataWithoutLog() bool {
	switch row := s.want.Replica; {
	case s.findMirrorVolume(s.id) != nil, s.isFrozenForRecovery(), row.Want.Presence != cairn.Present && row.Want.Release == "":
		return false
	case s.view.MirrorSet(row.Share) != nil:
		// An interrupted revert must not leave a log beside the reverted data.
		return row.Want.Keep != (cairn.Divergence{}) || row.Want.Release != "" || isReverting(row) || s.isFirstPrimary()
	default:
		return mayHaveLeftoverLog(s.view, row)
	}
}

// replayLog applies what a crash or a full pool has left in the log, if that is needed.
func (s *subject) replayLog(ctx context.Context, have *observation) error {
	pool, canMirror := s.pool().(volume.Pool)
	if !canMirror || !s.usesDataWithoutLog() {
		return nil
	}
	row := s.want.Replica
	isPreserving := row.Want.Keep != (cairn.Divergence{})
	_, err := volume.ReplayLog(ctx, pool, s.id, mirror.ReplayOptions{})
	switch isDamaged := errors.Is(err, mirror.ErrLogDamaged); {
	case s.want.isMirrored && isReverting(row) && !isPreserving:
		return nil // The revert deletes the log, and may free space.
	case isDamaged && row.Role == cairn.RoleActive && (!s.want.isMirrored || !isPreserving):
		return fmt.Errorf("%w; to accept that, an administrator stops the node and forces a replay of its pools", err)
	case isDamaged:
		s.cfg.Logger.Warn("mirror: the write log is damaged; the replica lacks some of its last writes", "replica", s.id)
		_, err = volume.ReplayLog(ctx, pool, s.id, mirror.ReplayOptions{Force: true})
	}
	// A full pool must not keep the data from being deleted, or an empty log keep it from hosts.
	if row.Want.Discard && !isPreserving || !s.want.isMirrored && errors.Is(err, volume.ErrLogRemains) {
		have.ReplayErr, err = wrapError("replay the write log", err), nil
	}
	return err
}

func isReverting(row *cairn.Replica) bool { return row.Want.Revert != "" && !row.Want.CheckOnly }

// checkLogReplayed rejects direct access to a formerly synchronous replica that still has a log.
func checkLogReplayed(ctx context.Context, view *fsm.View, pool drivers.Pool, row *cairn.Replica) error {
	if view.MirrorSet(row.Share) != nil || !mayHaveLeftoverLog(view, row) {
		return nil
	}
	if hasLog, err := volume.HasLog(ctx, pool, row.ID); !hasLog {
		return wrapError("write log", err)
	}
	return fmt.Errorf("its write log is not yet applied; try again: %w", cairn.ErrBusy)
}

func mayHaveLeftoverLog(view *fsm.View, row *cairn.Replica) bool {
	return !row.Settled() && (mayHaveMetadata(view, row) || row.Have.History.IsKnown() && view.Share(row.Share).HasBlockReplicas())
}
