package mirror

import (
	"context"
	"time"
)

// This file decides how fast a mirror catches up.

const (
	// A comparison works in turns of at least minTurn. Hosts are busy if they have made a request
	// every busyInterval. The comparison then pauses for half of the turn, up to maxPause.
	minTurn      = 100 * time.Millisecond
	busyInterval = 20 * time.Millisecond
	maxPause     = time.Second
)

// turn is the work of a comparison since its last pause.
type turn struct {
	start time.Time
	seq   uint64 // the primary's, at the start
}

func (c *comparison) startTurn() {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	c.turn = turn{time.Now(), c.p.seq}
}

// pace waits after a batch, without a lock.
func (c *comparison) pace() {
	if worked := time.Since(c.turn.start); worked >= minTurn {
		if c.yieldsToHosts(worked) {
			sleep(c.ctx, min(worked/2, maxPause))
		}
		c.startTurn()
	}
	before := time.Now()
	c.awaitRateLimit()
	if c.forecast != nil {
		c.updateForecast()
		c.awaitQueues()
	}
	c.turn.start = c.turn.start.Add(time.Since(before)) // That wait was no work.
}

// isUrgent reports whether hosts wait for the comparison. The links of a takeover are joined. p.mu
// is held.
func (c *comparison) isUrgent() bool {
	return c.isJoined || !c.peer.IsAsync && c.p.members < c.p.set.MinCopies
}

// yieldsToHosts reports whether hosts should have the disks and links to themselves for a while. A
// second copy is worth more than their speed, and a pause would only waste a standby's slow link.
func (c *comparison) yieldsToHosts(worked time.Duration) bool {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	areBusy := c.p.seq-c.turn.seq >= uint64(worked/busyInterval)
	return areBusy && c.p.members > 1 && !c.isUrgent() && !c.isLosing && !c.peer.IsAsync
}

// awaitRateLimit waits until the rate limit allows the copies that were sent.
func (c *comparison) awaitRateLimit() {
	p, bytes := c.p, int(c.unpaced)
	p.mu.Lock()
	isExempt := c.isUrgent()
	p.mu.Unlock()
	if c.unpaced = 0; bytes == 0 || isExempt || p.r.cfg.PaceCopies == nil {
		return
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	go func() {
		p.await(ctx, c.isUrgent)
		cancel()
	}()
	_ = p.r.cfg.PaceCopies(ctx, bytes) // It fails only if ctx is done, and the next request notices a broken link.
}
