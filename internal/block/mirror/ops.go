package mirror

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
)

type opKind int

const (
	opRead    opKind = iota // excludes writes
	opWrite                 // excludes reads and writes until it is acknowledged
	opRepair                // rewrites local data, and excludes reads and writes meanwhile
	opBarrier               // a snapshot or an extension; excludes writes until it is acknowledged
	opFlush                 // excludes nothing
	opCopy                  // reads for a mirror; excludes only the local part of writes
)

// op is a request in progress at the primary, and the lock on its range.
type op struct {
	kind opKind
	drivers.Range
	// isInternal exempts the op from Set.MinCopies. It is needed to reach that number.
	isInternal bool
	isStarted  bool
	isLocal    bool    // whether the primary's own disk has done its part
	seq        uint64  // 0 until the op is sent to the mirrors
	claimed    []*link // the links to which the request sends its message itself
	// The watchdog counts its runs instead of time, so a pause of this process ejects no mirror.
	// They count the waits for the primary alone, for mirrors alone, and for both.
	localTicks, mirrorTicks, sharedTicks int
	toleratedTimeouts                    int
	// Waiters create these channels. They are closed when isLocal is set, and when the op ends.
	local, done chan struct{}
	isDone      bool
}

// overlaps reports whether two ops share a block, and so a checksum.
func (o *op) overlaps(other *op) bool {
	return o.Start&^(blockSize-1) < other.End && other.Start&^(blockSize-1) < o.End
}

func (o *op) changesData() bool { return o.kind == opWrite || o.kind == opRepair }

func lazyChannel(c *chan struct{}) <-chan struct{} {
	if *c == nil {
		*c = make(chan struct{})
	}
	return *c
}

// obstacle returns a channel that is closed when the op may be able to start, or nil if it can
// start now. Overlapping requests of hosts start in order of arrival. A copy must not wait for an
// acknowledgement, because that may in turn wait for the catch-up. p.mu is held.
func (p *Primary) obstacle(o *op) <-chan struct{} {
	if !o.isInternal && p.members < p.set.MinCopies {
		return p.updated
	}
	if o.kind == opWrite && !o.isInternal {
		if progressed := p.throttle(); progressed != nil {
			return progressed
		}
	}
	isEarlier := true
	for _, other := range p.ops {
		switch {
		case other == o:
			isEarlier = false
		case !o.overlaps(other):
		case o.kind == opCopy:
			if other.changesData() && other.isStarted && !other.isLocal {
				return lazyChannel(&other.local)
			}
		case other.kind == opCopy:
			if o.changesData() {
				return lazyChannel(&other.done)
			}
		case isEarlier && (o.changesData() || other.changesData() || o.kind == opBarrier && other.kind == opBarrier):
			return lazyChannel(&other.done)
		}
	}
	return nil
}

// begin waits until the op may start, and then calls the optional start with p.mu held. After it
// has succeeded, the caller must call either finishLocally or release.
func (p *Primary) begin(ctx context.Context, o *op, start func()) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ops = append(p.ops, o)
	for p.ctx.Err() == nil && ctx.Err() == nil {
		obstacle := p.obstacle(o)
		if obstacle == nil {
			o.isStarted = true
			p.work.Add(1)
			if start != nil {
				start()
			}
			return nil
		}
		p.mu.Unlock()
		select {
		case <-obstacle:
		case <-ctx.Done():
		case <-p.ctx.Done():
		}
		p.mu.Lock()
	}
	p.remove(o)
	if p.ctx.Err() != nil {
		return ErrStopped
	}
	return ctx.Err()
}

// tryBegin is like begin, but returns false instead of waiting. p.mu is held.
func (p *Primary) tryBegin(o *op) bool {
	if p.ctx.Err() != nil || p.obstacle(o) != nil {
		return false
	}
	p.ops, o.isStarted = append(p.ops, o), true
	p.work.Add(1)
	return true
}

// broadcast numbers an op and sends its message to the mirrors. p.mu is held.
func (p *Primary) broadcast(o *op, m *message) {
	if m.isChange() {
		p.countChange(m.Range)
	}
	p.seq++
	o.seq, m.seq, m.era = p.seq, p.seq, p.era
	if m.kind == kindFlush && !o.isInternal { // The primary has no part in the flush of a join.
		m.End = int64(p.lastChange)
	}
	for _, l := range p.links {
		if l.isLive {
			l.enqueue(m)
		}
		if m.isChange() {
			l.recordChange(m, l.isLive)
		}
	}
	if m.isChange() {
		p.isAfterLoss, p.lastChange = false, m.seq
		p.former.recordWrite(m.Range)
		p.scrub.recordWrite(m.Range)
		signal(p.hasWrites)
	}
	p.startWatchdog()
}

// startRequest is broadcast for a host's request. The caller must call sendClaimed after it has
// released p.mu.
func (p *Primary) startRequest(o *op, m *message) {
	for _, l := range p.links {
		if len(m.payload) <= maxDirectSize && l.claimIfIdle() {
			o.claimed = append(o.claimed, l)
		}
	}
	p.broadcast(o, m)
}

func (o *op) sendClaimed() {
	for _, l := range o.claimed {
		l.sendQueued(true)
	}
}

// finishLocally records the result of the op on the primary's own disk.
func (p *Primary) finishLocally(o *op, err error) {
	defer p.work.Done()
	if err != nil {
		if p.ctx.Err() == nil || o.kind == opWrite {
			p.failDisk(err)
		}
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	o.markLocal()
	p.completeOps()
}

func (o *op) markLocal() {
	if o.local != nil && !o.isLocal {
		close(o.local)
	}
	o.isLocal = true
}

func (o *op) markDone() {
	o.markLocal()
	if o.isDone = true; o.done != nil {
		close(o.done)
	}
}

// release ends an op that was not sent to the mirrors.
func (p *Primary) release(o *op) {
	defer p.work.Done()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.remove(o)
}

func (p *Primary) remove(o *op) {
	o.markDone()
	p.ops = slices.DeleteFunc(p.ops, func(other *op) bool { return other == o })
}

// wait returns nil once the op is acknowledged. Otherwise the op keeps its lock.
func (p *Primary) wait(ctx context.Context, o *op) error {
	p.mu.Lock()
	if o.isDone {
		p.mu.Unlock()
		return nil
	}
	done := lazyChannel(&o.done)
	p.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-p.ctx.Done():
		return ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// completeOps acknowledges the ops that the primary and all awaited mirrors have done, and advances
// the watermark. p.mu is held.
func (p *Primary) completeOps() {
	if p.ctx.Err() != nil {
		return
	}
	p.watermark = p.seq
	p.ops = slices.DeleteFunc(p.ops, func(o *op) bool {
		if o.seq == 0 {
			return false
		}
		if o.isLocal && p.isConfirmed(o) && (o.isInternal || p.members >= p.set.MinCopies) && p.assertAcknowledgement(o) == nil {
			o.markDone()
		} else if o.kind != opFlush {
			p.watermark = min(p.watermark, o.seq-1)
		}
		return o.isDone
	})
}

func (p *Primary) isConfirmed(o *op) bool {
	for _, l := range p.links {
		if l.isAwaited && !l.hasConfirmed(o) {
			return false
		}
	}
	return true
}

// awaitLocalWrites returns once the primary's disk has all writes that were started before.
func (p *Primary) awaitLocalWrites() error {
	var pending []<-chan struct{}
	p.mu.Lock()
	for _, o := range p.ops {
		if o.kind == opWrite && o.isStarted && !o.isLocal {
			pending = append(pending, lazyChannel(&o.local))
		}
	}
	p.mu.Unlock()
	for _, local := range pending {
		select {
		case <-local:
		case <-p.ctx.Done():
			return ErrStopped
		}
	}
	return nil
}
