package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/mirrorstore"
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

// startLog gives a replica that records its changes a write log.
func (v *mirrorVolume) startLog(ctx context.Context) (err error) {
	if v.log == nil {
		if v.log, err = v.store.CreateLog(ctx); err != nil {
			return err
		}
	}
	return v.StartLog(ctx, v.log)
}

// loggedStore is a store whose extents include the logged blocks.
type loggedStore struct {
	*mirrorstore.Store
	replica *mirror.Replica
}

func (s loggedStore) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return s.replica.StoredExtents(ctx, r)
}

// usesDataWithoutLog reports whether the replica may have a write log, and something other than package
// mirror is about to use its data.
func (s *subject) usesDataWithoutLog() bool {
	switch row := s.want.Replica; {
	case s.findMirrorVolume(s.id) != nil, s.isFrozenForRecovery(), row.Want.Presence != cairn.Present && row.Want.Release == "":
		return false
	case s.view.MirrorSet(row.Share) != nil:
		return row.Want.Keep != (cairn.Divergence{}) || row.Want.Release != ""
	default:
		return !row.Settled() && (s.mayHaveMetadata() || row.Have.History.IsKnown() && s.want.Share.HasBlockReplicas())
	}
}

// replayLog writes what a crash or a full pool has left in the log to the replica, if that is needed.
func (s *subject) replayLog(ctx context.Context) error {
	pool, canMirror := s.pool().(mirrorstore.Pool)
	if !canMirror || !s.usesDataWithoutLog() {
		return nil
	}
	row := s.want.Replica
	_, err := mirrorstore.ReplayLog(ctx, pool, s.id, false)
	switch isDamaged := errors.Is(err, mirror.ErrLogDamaged); {
	case row.Want.Discard: // A full pool must not keep the data from being deleted.
		return nil
	case isDamaged && row.Role == cairn.RoleActive && s.view.MirrorSet(row.Share) == nil:
		return fmt.Errorf("%w; to accept that, an administrator stops the node and runs cairn pool replay --force", err)
	case isDamaged:
		s.cfg.Logger.Warn("mirror: the write log is damaged; the replica lacks some of its last writes", "replica", s.id)
		_, err = mirrorstore.ReplayLog(ctx, pool, s.id, true)
	}
	return err
}
