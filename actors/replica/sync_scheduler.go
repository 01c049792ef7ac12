package replica

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// syncScheduler creates the sync points of an active replica, one in each interval with writes.
type syncScheduler struct {
	*subject
	mutator    mutator
	syncPoints syncPointManager
	isDue      bool // The sync interval has elapsed.
}

// observeSyncPoints records in the observation whether a sync point is due and whether any are
// obsolete. If the deferred argument is true, no sync point is due.
func (c *syncScheduler) observeSyncPoints(ctx context.Context, sender drivers.Sender, have *observation, deferred bool) (err error) {
	row := c.want.Replica
	// Without standbys, prune all sync points: they would only pin the space of deleted data.
	if len(c.want.Standbys) == 0 {
		have.HasUnusedSyncPoints = have.newestSyncPoint() != ""
		have.SyncDue = have.HasUnusedSyncPoints
		return nil
	}
	// End the interval during a revert, so that a sync point follows as soon as the share is
	// exported again. Until the standbys have that sync point, a failover undoes the revert.
	if row.Want.Revert != "" || deferred && c.isDue {
		c.endSyncInterval()
	}
	source := readySnapshotIDs(have.Object.Snapshots)
	have.SyncPoint = newestSyncPoint(source)
	have.HasUnusedSyncPoints = len(filterSyncPoints(source)) > len(c.syncPointsToRetain(c.view, row, source))
	point, _ := ParseSyncPoint(have.SyncPoint)
	// Create a sync point right after each user snapshot. A failover reverts to the newest sync
	// point, and would drop any later snapshot.
	hasNewerSnapshot := len(source) > 0 && source[len(source)-1] != have.SyncPoint
	if have.SyncDue = !deferred && (c.isDue || hasNewerSnapshot || row.Want.Sealed || point.Epoch != row.Epoch); have.SyncDue {
		have.UnsyncedBytes, err = have.bytesChangedSince(ctx, sender, c.id, have.SyncPoint)
		have.StandbyBlocked = hasNewerSnapshot && slices.ContainsFunc(c.want.Standbys, func(r *cairn.Replica) bool { return r.State == cairn.ReplicaOutOfSync })
	}
	if task := c.view.Task(row.Share); fsm.IsReplicating(task) && have.SyncPoint <= task.Base {
		have.SyncDue, have.StandbyBlocked = true, true
	}
	return err
}

// createSyncPoint creates the next sync point of the current epoch and notifies the standbys'
// nodes.
func (c *syncScheduler) createSyncPoint(ctx context.Context) error {
	row := c.want.Replica
	next := c.syncPointAfter(c.have.SyncPoint)
	if err := c.mutator.applyPoolStepQuiesced(ctx, Step{Op: OpSnapshot, Snapshot: next.ID()}); err != nil {
		return c.withRetainedSyncPoints(ctx, func(keep []cairn.SnapshotID) error {
			return c.syncPoints.pruneSyncPointsIfPoolFull(ctx, err, *c.have.Object, keep)
		})
	}
	c.mu.Lock()
	c.sourceStateLocked(row).createDuration = c.cfg.Now().Sub(next.At)
	c.mu.Unlock()
	for _, standby := range c.want.Standbys {
		c.cfg.Hint(standby.Node, standby.ID)
	}
	return nil
}

// syncPointAfter returns the next sync point of the current epoch. newest may be "".
func (s *subject) syncPointAfter(newest cairn.SnapshotID) SyncPoint {
	next := SyncPoint{Epoch: s.want.Replica.Epoch, Seq: 1, At: s.cfg.Now()}
	if point, ok := ParseSyncPoint(newest); ok && point.Epoch == next.Epoch {
		next.Seq = point.Seq + 1
	}
	return next
}

// pruneUnusedSyncPoints deletes the sync points that no standby needs.
func (c *syncScheduler) pruneUnusedSyncPoints(ctx context.Context) error {
	return c.withRetainedSyncPoints(ctx, func(keep []cairn.SnapshotID) error { return c.syncPoints.pruneSyncPoints(ctx, *c.have.Object, keep) })
}

// withRetainedSyncPoints calls prune with the sync points that the standbys need. It reads a new
// view, because a standby may have been added and offered a sync point during this pass.
func (c *syncScheduler) withRetainedSyncPoints(ctx context.Context, prune func(keep []cairn.SnapshotID) error) error {
	unlock, err := c.lockSyncPoints(ctx, c.want.Replica)
	if err != nil {
		return err
	}
	defer unlock()
	view := c.cfg.Viewer.View()
	for r := range view.ReplicasOf(c.want.Share.ID) {
		if r.ID != c.id {
			return prune(c.syncPointsToRetain(view, c.want.Replica, readySnapshotIDs(c.have.Object.Snapshots)))
		}
	}
	return prune(nil)
}

// startSyncIntervalIfDue reports whether the sync interval of an active replica has elapsed, and if
// so starts a new one. Nine tenths of an interval count as elapsed, because the runtime may run the
// pass that early (see actors.Outcome). Otherwise the sync point would be delayed by a whole
// interval.
func (c *syncScheduler) startSyncIntervalIfDue() bool {
	if len(c.want.Standbys) == 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.cfg.Now()
	if last, ok := c.intervalStarts[c.id]; ok && now.Sub(last) < c.want.Interval-c.want.Interval/10 {
		return false
	}
	c.intervalStarts[c.id] = now
	return true
}

// endSyncInterval makes a sync point due in the next pass.
func (c *syncScheduler) endSyncInterval() {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.intervalStarts, c.id)
}

// timeUntilNextSync returns the remainder of the sync interval. If the pass overran the interval,
// it returns a full one, so that clients whose writes pause for each sync point can make progress.
func (c *syncScheduler) timeUntilNextSync() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	start, isStarted := c.intervalStarts[c.id]
	if !isStarted {
		return min(c.want.Interval, time.Second)
	}
	if left := c.want.Interval - c.cfg.Now().Sub(start); left > 0 {
		return left
	}
	return c.want.Interval
}
