package replica

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A synchronous volume has sync points only for its asynchronous standbys. Package mirror transfers
// them, and the actors create and delete them.

func (m *syncStrategy) hasAsyncStandbys() bool {
	return slices.ContainsFunc(m.want.Standbys, func(r *cairn.Replica) bool { return r.IsAsync && r.Want.Presence == cairn.Present })
}

func (m *syncStrategy) scheduler() *syncScheduler { return &syncScheduler{subject: m.subject} }

// needsSyncPoint reports whether the replica is a standby that has never been a member. Only its
// sync point can then be promoted.
func (m *syncStrategy) needsSyncPoint() bool {
	return m.want.Replica.OutOfSyncAt == 0 && !m.set.CanTakeOver(m.id)
}

// planSyncPoints deletes the sync points that nothing needs, and creates one if it is due.
func (m *syncStrategy) planSyncPoints(volume *mirrorVolume) (steps []Step) {
	if volume == nil || m.want.Replica.Role == cairn.RoleActive && m.primary == nil {
		return nil
	}
	points := slices.DeleteFunc(readySnapshotIDs(m.have.Object.Snapshots), func(id cairn.SnapshotID) bool {
		_, isPoint := ParseSyncPoint(id)
		return !isPoint
	})
	// The primary numbers its next sync point after the last one.
	if len(points) > 0 && (m.needsSyncPoint() || m.hasAsyncStandbys()) {
		points = points[:len(points)-1]
	}
	for _, id := range points {
		if m.primary == nil || !slices.Contains(m.primary.SyncPointsInUse(), id) {
			steps = append(steps, Step{Op: OpDeleteSnapshot, Snapshot: id})
		}
	}
	if !m.hasAsyncStandbys() {
		return steps
	}
	isReady := func(r *cairn.Replica) bool { return r.IsAsync && isReadyToMirror(m.view, r) }
	if m.scheduler().startSyncIntervalIfDue() && slices.ContainsFunc(m.want.Standbys, isReady) {
		m.isSyncDue = !m.primary.ConfirmSyncPoint()
	}
	if m.set.HasEnoughCopies() && (m.isSyncDue || m.primary.LacksSyncPoint()) {
		steps = append(steps, Step{Op: OpSync})
	}
	return steps
}

func (m *syncStrategy) createSyncPoint(ctx context.Context) error {
	// The call waits while there are too few members, which must not block the actor for long.
	ctx, cancel := context.WithTimeout(ctx, m.cfg.StepTimeout)
	defer cancel()
	return m.primary.CreateSyncPoint(ctx, m.syncPointAfter(m.have.newestSyncPoint()).ID())
}

// mayBeArriving reports whether a step deletes an incomplete sync point that the standby may be
// taking now.
func (m *syncStrategy) mayBeArriving(s Step) bool {
	_, isPoint := ParseSyncPoint(s.Snapshot)
	return isPoint && s.Op == OpDeleteSnapshot && m.want.Replica.IsAsync && m.want.Replica.Want.Presence == cairn.Present && s.Snapshot > m.have.newestSyncPoint()
}

// publishSyncPoint updates the progress that other nodes query.
func (m *syncStrategy) publishSyncPoint(have *observation) {
	if !m.needsSyncPoint() || !have.isReady() || have.newestSyncPoint() == "" {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.syncStates, m.id)
		delete(m.syncStateCache, m.id)
		return
	}
	m.updateSyncState(m.id, func(s *SyncState) {
		*s = SyncState{Replica: m.id, Newest: have.newestSyncPoint(), AsOf: s.AsOf, Behind: -1}
		if point, _ := ParseSyncPoint(s.Newest); s.AsOf.IsZero() {
			s.AsOf = point.At // The primary has not been heard from since this process started.
		}
	})
}
