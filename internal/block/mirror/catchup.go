package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
)

// syncTimeouts is the multiple of Config.Timeout for syncing a page cache that is full of copies.
const syncTimeouts = 300

// catchUp makes a mirror equal to the primary. The mirror first repeats each snapshot that it has
// missed, and then compares against the live volume while it receives new writes.
func (p *Primary) catchUp(l *link) error {
	defer p.r.withdrawTicket(l.peer.Replica)
	c := &catchUp{link: l, settled: l.state.Settled, badSectors: make(lostBlocks)}
	// The primary may have been restored from an image that predates the mirror's settled era.
	if c.settled.term() != p.term {
		c.settled = min(c.settled, p.inherited)
	}
	c.since = c.settled
	if err := c.followRevert(); err != nil && !errors.Is(err, errSourceObsolete) {
		return fmt.Errorf("revert: %w", err)
	}
	if l.peer.IsAsync {
		return c.feedStandby()
	}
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
		if err := c.pass(p.r.live(), size, c.since); errors.Is(err, errSourceObsolete) {
			continue
		} else if err != nil {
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
	c.isLive, c.equalBelow = id == "", 0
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
		era = p.snapshotEras[id]
		peer, _ := p.set.peer(c.peer.Replica)
		delete(p.former.ids, c.peer.Replica)
		return !peer.IsEligible
	}) {
		return context.Cause(c.ctx)
	}
	if isDeleted {
		return nil
	}
	if err := c.sendSnapshot(id, era); err == nil || !c.isDeleted(id, err) {
		return err
	}
	c.since = min(c.since, c.settled) // The copies so far have only the stamp of a new link.
	return nil
}

// isDeleted reports whether a pass has failed because its snapshot has expired. The pool may delete
// that before the primary is told.
func (c *catchUp) isDeleted(id cairn.SnapshotID, failure error) bool {
	ctx, cancel := context.WithTimeout(c.ctx, patientTimeouts*c.p.r.cfg.Timeout)
	defer cancel()
	isDeleted := false
	c.p.await(ctx, func() bool {
		isDeleted = !slices.Contains(c.p.snapshots, id)
		return isDeleted || !errors.Is(failure, cairn.ErrNotFound)
	})
	return isDeleted
}

// sendSnapshot makes the mirror equal to a snapshot that ended an era, and lets it take its own.
func (c *catchUp) sendSnapshot(id cairn.SnapshotID, era Era) error {
	snapshot, err := c.p.r.salvageSnapshot(c.ctx, id)
	if isDamagedFile(err) {
		return fmt.Errorf("%w; delete that snapshot, or have an administrator promote another replica", err)
	} else if err != nil {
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
	s, err := c.newPass(from, size, since)
	if err != nil {
		return err
	}
	return s.run()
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
	c.isJoined, c.mirror.status.Err = true, nil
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
