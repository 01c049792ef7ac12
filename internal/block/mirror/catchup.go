package mirror

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// syncTimeouts is the multiple of Config.Timeout for syncing a page cache that is full of copies.
const syncTimeouts = 300

// catchUp makes a mirror equal to the primary. The mirror first repeats each snapshot that it has
// missed, and then compares against the live volume while it receives new writes.
func (p *Primary) catchUp(l *link) error {
	c := &catchUp{link: l, settled: l.state.Settled, badSectors: make(lostBlocks)}
	// The primary may have been restored from an image that predates the mirror's settled era.
	if c.settled.term() != p.term {
		c.settled = min(c.settled, p.inherited)
	}
	c.since = c.settled
	if l.peer.IsAsync {
		return c.feedStandby()
	}
	p.mu.Lock()
	if missed := l.mirror.missed; missed != nil && (l.state.Condition == suspect || l.state.Joined != missed.joined) {
		l.mirror.missed = nil
	}
	p.mu.Unlock()
	for {
		id, size := c.nextSource()
		if id != "" {
			if err := c.repeatSnapshot(id); err != nil {
				return fmt.Errorf("snapshot %s: %w", id, err)
			}
			continue
		}
		// Writes that the mirror does not receive must have their stamps before the comparison.
		if err := p.awaitLocalWrites(); err != nil {
			return err
		}
		resume, err := c.pauseWitnesses() // So must the blocks that a vote is changing.
		if err != nil {
			return err
		}
		resume()
		if err := c.pass(p.r.live(), size, c.since); err != nil {
			return err
		}
		if isJoined, err := c.join(); isJoined || err != nil {
			return err
		}
	}
}

// catchUp is the progress of one link towards its admission.
type catchUp struct {
	*link
	settled Era
	// The mirror can differ from the live volume only in regions with a stamp above since, and
	// where the last snapshot may have given it a guess or a lost block.
	since      Era
	unverified block.Ranges
	badSectors lostBlocks
}

// nextSource returns the oldest snapshot that the mirror lacks. If there is none, it makes the link
// live, and returns the volume's size.
func (c *catchUp) nextSource() (cairn.SnapshotID, int64) {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	id := c.missingSnapshot()
	c.isLive = id == ""
	return id, c.p.Size()
}

func (c *catchUp) repeatSnapshot(id cairn.SnapshotID) error {
	p := c.p
	// An older snapshot may lack acknowledged writes, so the mirror must not become the primary.
	signal(p.hasChange)
	var era Era // 0 for a snapshot of an earlier term, which may predate any write
	isDeleted := false
	if !p.await(c.ctx, func() bool {
		if isDeleted = !slices.Contains(p.snapshots, id); isDeleted { // The mirror may stay eligible.
			return true
		}
		if era = p.snapshotEras[id]; c.mirror.missed != nil && era < c.mirror.missed.since {
			c.mirror.missed = nil
		}
		peer, _ := p.set.peer(c.peer.Replica)
		delete(p.former.ids, c.peer.Replica)
		return !peer.IsEligible
	}) {
		return context.Cause(c.ctx)
	}
	if isDeleted {
		return nil
	}
	return c.sendSnapshot(id, era)
}

// sendSnapshot makes the mirror equal to a snapshot that ended an era, and lets it take its own.
func (c *catchUp) sendSnapshot(id cairn.SnapshotID, era Era) error {
	snapshot, err := c.p.r.openSource(c.ctx, id)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	if err := c.pass(snapshot, min(snapshot.Size(), c.p.Size()), min(c.since, era)); err != nil {
		return err
	}
	c.send(&message{kind: kindSnapshot, payload: []byte(id)})
	c.since = cmp.Or(era, c.settled)
	return nil
}

// pass makes the mirror equal to a source. They differ only in changes after an era.
func (c *catchUp) pass(from *source, size int64, since Era) error {
	p := c.p
	c.send(&message{kind: kindGrow, Range: drivers.Range{End: size}})
	timeout := slowTimeouts * p.r.cfg.Timeout
	if c.peer.IsAsync { // The standby may be far away.
		timeout = syncTimeouts * p.r.cfg.Timeout
	}
	reply, err := c.request(&message{kind: kindStamps, payload: appendStamps(nil, p.r.stamps.all())}, timeout)()
	if err != nil {
		return err
	}
	p.mu.Lock()
	ranges := p.r.stamps.changedSince(parseStamps(reply), since, c.state.Size)
	isMostlyEqual := c.mirror.missed == nil
	if !isMostlyEqual {
		ranges = c.mirror.missed.ranges(c.state.Size)
	}
	ranges = normalize(append(ranges, c.unverified...), c.state.Size)
	status := &c.mirror.status
	status.Compared, status.Total = 0, 0
	for _, r := range ranges {
		status.Total += r.Len()
	}
	// A copy stamps its region, so that an interrupted catch-up compares the region again.
	era := c.state.Settled + 1
	p.mu.Unlock()
	compared := &comparison{link: c.link, from: from, era: era, timeout: timeout, isMostlyEqual: isMostlyEqual, badSectors: c.badSectors}
	if err := compared.run(ranges); err != nil {
		return err
	}
	if from.id != "" {
		certain := block.Ranges(ranges).Without(p.needsVotes(from, drivers.Range{End: size}))
		c.unverified = block.Union(block.Ranges(ranges).Without(certain), compared.resolved)
	}
	// Uncertain sums do not keep a mirror out. The primary tries again after the admission.
	_, _ = c.shareSums(from)
	return context.Cause(c.ctx)
}

// join makes the primary wait for the mirror, and allows its admission once all members have
// flushed. It returns false if the mirror has missed a snapshot since the link became live.
func (c *catchUp) join() (isJoined bool, err error) {
	p := c.p
	// The mirror writes the copies to its disk first, so that hosts do not wait for that.
	if _, err := c.request(&message{kind: kindSync}, syncTimeouts*p.r.cfg.Timeout)(); err != nil {
		return false, err
	}
	o := &op{kind: opFlush, isInternal: true}
	if err := p.begin(c.ctx, o, func() {
		if c.isLive {
			p.joins++
			c.isAwaited, c.state.Joined = true, uint64(firstEra(p.term))+p.joins
			// A flush that arrives after the join is acknowledged after it.
			c.enqueue(&message{kind: kindJoin, era: Era(c.state.Joined)})
			p.broadcast(o, &message{kind: kindFlush})
		}
	}); err != nil {
		return false, err
	}
	if o.seq == 0 {
		p.release(o)
		return false, nil
	}
	p.finishLocally(o, nil)
	if err := p.wait(c.ctx, o); err != nil {
		return false, err
	}
	// Witnesses must not replace a block that hosts read without them, nor one that a member lacks.
	resume, err := c.pauseWitnesses()
	if err != nil {
		return false, err
	}
	defer resume()
	if err := c.syncLateCopies(); err != nil {
		return false, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.isBroken {
		return false, context.Cause(c.ctx)
	}
	p.former = formerMembers{}
	p.isRecovering.Store(false)
	c.isJoined, c.mirror.missed, c.mirror.status.Err = true, nil, nil
	signal(p.hasChange)
	signal(p.r.hasUncertainSums)
	signal(p.hasWrites) // The mirror needs a settled era, or it would compare all this again.
	return true, nil
}

// pauseWitnesses waits for their votes in progress, and holds off new ones.
func (c *catchUp) pauseWitnesses() (resume func(), err error) {
	if !c.p.mayHaveWitnesses() {
		return func() {}, nil
	}
	return c.p.resolving.lock(c.ctx, newBarrier().Range)
}

// syncLateCopies waits for the blocks that a vote of witnesses has sent after the flush of the join.
func (c *catchUp) syncLateCopies() (err error) {
	c.p.mu.Lock()
	hasLateCopies := c.hasLateCopies
	c.p.mu.Unlock()
	if hasLateCopies {
		_, err = c.request(&message{kind: kindSync}, patientTimeouts*c.p.r.cfg.Timeout)()
	}
	return err
}
