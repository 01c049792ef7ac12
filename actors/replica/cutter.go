package replica

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// cutter creates the sync points of an active replica, one in each interval with writes.
type cutter struct {
	*subject
	mutator mutator
	points  points
	due     bool // the interval is over
}

// observe finds out whether a sync point is due, and which ones are obsolete. While deferred is
// true, none is due.
func (c *cutter) observe(ctx context.Context, sender drivers.Sender, have *Have, deferred bool) (err error) {
	row := c.want.Replica
	if len(c.want.Standbys) == 0 { // sync points of the last standby would pin the space of deleted data
		have.Surplus = have.newestPoint() != ""
		have.Due = have.Surplus
		return nil
	}
	source := inOrder(have.Object.Snapshots)
	have.SyncPoint = newestSyncPoint(source)
	have.Surplus = len(syncPoints(source)) > len(c.kept(c.view, row, source))
	point, _ := ParseSyncPoint(have.SyncPoint)
	// A failover reverts to a sync point. One directly after a user's snapshot keeps that snapshot.
	overtaken := len(source) > 0 && source[len(source)-1] != have.SyncPoint
	if have.Due = !deferred && (c.due || overtaken || row.Want.Sealed || point.Epoch != row.Epoch); have.Due {
		have.Behind, err = have.changed(ctx, sender, c.id, have.SyncPoint)
		have.Barred = overtaken && slices.ContainsFunc(c.want.Standbys, func(r *cairn.Replica) bool { return r.State == cairn.ReplicaOutOfSync })
	}
	return err
}

// cut cuts a sync point and tells the standbys' nodes. Its number follows that of the newest one of the epoch.
func (c *cutter) cut(ctx context.Context) error {
	row := c.want.Replica
	next := SyncPoint{Epoch: row.Epoch, Seq: 1, At: c.cfg.Now()}
	if newest, ok := ParseSyncPoint(c.have.SyncPoint); ok && newest.Epoch == row.Epoch {
		next.Seq = newest.Seq + 1
	}
	if err := c.mutator.quiesced(ctx, Step{Op: OpSnapshot, Snapshot: next.ID()}); err != nil {
		return c.points.pruneIfFull(ctx, err, *c.have.Object, c.kept(c.view, row, inOrder(c.have.Object.Snapshots)))
	}
	c.mu.Lock()
	c.feedOf(row).cut = c.cfg.Now().Sub(next.At)
	c.mu.Unlock()
	for _, standby := range c.want.Standbys {
		c.cfg.Hint(standby.Node, standby.ID)
	}
	return nil
}

// prune deletes the sync points that no standby needs.
func (c *cutter) prune(ctx context.Context) error {
	var keep []cairn.SnapshotID
	if len(c.want.Standbys) > 0 {
		keep = c.kept(c.view, c.want.Replica, inOrder(c.have.Object.Snapshots))
	}
	return c.points.prune(ctx, *c.have.Object, keep)
}

// intervalOver reports whether an active replica may be cut again, and begins a new interval when it may. Nine tenths of one are enough, for
// that early the runtime may look again (actors.Outcome): else the next look would come a whole interval later.
func (c *cutter) intervalOver() bool {
	if len(c.want.Standbys) == 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.cfg.Now()
	if last, ok := c.cuts[c.id]; ok && now.Sub(last) < c.want.Interval-c.want.Interval/10 {
		return false
	}
	c.cuts[c.id] = now
	return true
}

// untilCut is what is left of an active replica's interval. A pass that took longer than that is followed by a whole one, for clients
// that are held at each cut.
func (c *cutter) untilCut() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if left := c.want.Interval - c.cfg.Now().Sub(c.cuts[c.id]); left > 0 {
		return left
	}
	return c.want.Interval
}
