package mirror

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// An asynchronous standby repeats snapshots like a mirror that catches up, but never goes live. So
// the primary waits for it nowhere. Its live data is inconsistent between two snapshots.

// syncPoint is a snapshot that only the primary and the asynchronous standbys take.
type syncPoint struct {
	id   cairn.SnapshotID // "" if there is none
	era  Era              // the last era that it contains; it is durable on all members
	size int64
	asOf time.Time // when it was last known to equal the volume
}

// hasStandbys reports whether any peer is asynchronous. p.mu is held.
func (p *Primary) hasStandbys() bool {
	return slices.ContainsFunc(p.set.Peers, func(peer Peer) bool { return peer.IsAsync })
}

// LacksSyncPoint reports whether a standby that is ready needs a sync point before the interval
// ends, because there is none in this term or since the last snapshot.
func (p *Primary) LacksSyncPoint() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	isLacking := p.point.id == ""
	for _, era := range p.snapshotEras {
		isLacking = isLacking || era > p.point.era
	}
	return isLacking && slices.ContainsFunc(p.set.Peers, func(peer Peer) bool { return peer.IsAsync && peer.IsReady })
}

// ConfirmSyncPoint reports whether the volume still equals its newest sync point. If so, it tells
// the standbys.
func (p *Primary) ConfirmSyncPoint() bool {
	now, lastChange := time.Now(), p.r.stamps.newest()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.point.id == "" || lastChange > p.point.era || p.point.size != p.Size() {
		return false
	}
	p.point.asOf = now
	p.wakeWaiters()
	return true
}

// CreateSyncPoint takes a local snapshot, and offers it to the asynchronous standbys. No call of
// Snapshot may be in progress. After an error, the snapshot may exist without being in use.
func (p *Primary) CreateSyncPoint(ctx context.Context, id cairn.SnapshotID) error {
	// Flush ahead, which shortens the time for which writes wait.
	if err := p.Flush(ctx); err != nil {
		return err
	}
	p.checkpointAhead(ctx, noLink)
	o := newBarrier()
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	point := syncPoint{id: id, size: p.Size(), asOf: time.Now()}
	err := p.snapshotLocally(id)
	p.mu.Lock()
	point.era = p.era
	p.era++
	p.mu.Unlock()
	if p.release(o); err != nil {
		return err
	}
	// A standby settles the era. If a member could still lose a write of it, that member could take
	// over, and no stamp would show that the standby differs.
	if err := p.Flush(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hasStandbys() {
		p.point = point
		p.wakeWaiters()
	}
	return nil
}

// SyncPointsInUse returns the sync points that the caller must not delete. No standby needs an
// older one as its base.
func (p *Primary) SyncPointsInUse() []cairn.SnapshotID {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := []cairn.SnapshotID{p.point.id}
	for _, m := range p.mirrors {
		ids = append(ids, m.sending)
	}
	return slices.DeleteFunc(ids, func(id cairn.SnapshotID) bool { return id == "" })
}

// feedStandby sends snapshots and sync points in the order of their creation, until the link breaks.
func (c *catchUp) feedStandby() error {
	var sent syncPoint
	for {
		var point syncPoint
		var snapshot cairn.SnapshotID
		if !c.p.await(c.ctx, func() bool {
			point, snapshot = c.p.point, c.missingSnapshot()
			if point.id != "" && point != sent && (snapshot == "" || c.p.snapshotEras[snapshot] > point.era) {
				c.mirror.sending, snapshot = point.id, ""
				return true
			}
			return snapshot != ""
		}) {
			return context.Cause(c.ctx)
		}
		if snapshot != "" {
			if err := c.repeatSnapshot(snapshot); err != nil {
				return fmt.Errorf("snapshot %s: %w", snapshot, err)
			}
			continue
		}
		if err := c.sendSyncPoint(point, sent.id); err != nil {
			return fmt.Errorf("sync point %s: %w", point.id, err)
		}
		sent = point
	}
}

// sendSyncPoint brings the standby to a sync point, unless it has that already.
func (c *catchUp) sendSyncPoint(point syncPoint, previous cairn.SnapshotID) (err error) {
	c.p.mu.Lock()
	isMissing := !slices.Contains(c.state.Snapshots, point.id)
	c.p.mu.Unlock()
	if isMissing {
		err = c.sendSnapshot(point.id, point.era)
	}
	if isMissing && err == nil {
		// The standby syncs before it records the era.
		c.send(&message{kind: kindSettle, era: point.era})
		_, err = c.request(&message{kind: kindSync}, syncTimeouts*c.p.r.cfg.Timeout)()
	}
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	if c.mirror.sending = ""; err != nil {
		return err
	}
	if isMissing {
		c.settled, c.state.Settled = point.era, point.era
		// The list would otherwise grow for as long as the link lasts.
		c.state.Snapshots = slices.DeleteFunc(c.state.Snapshots, func(id cairn.SnapshotID) bool { return id == previous })
	}
	c.mirror.status.Err = nil
	c.enqueue(&message{kind: kindCurrent, Range: drivers.Range{End: int64(time.Since(point.asOf))}})
	return nil
}

func (r *Replica) recordCurrent(age time.Duration) {
	if r.cfg.Current != nil {
		r.cfg.Current(time.Now().Add(-age))
	}
}
