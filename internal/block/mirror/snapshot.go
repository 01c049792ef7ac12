package mirror

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// pagesInBarrier is how many pages of sums a snapshot should store while writes wait.
const pagesInBarrier = 8

// blocksPerPage is how many logged blocks count as one of those pages.
const blocksPerPage = 8

// Snapshot takes a local snapshot, and tells the mirrors to take theirs before any later write.
// Mirrors learn of a snapshot only once it is durable here, so an ID never has two contents.
func (p *Primary) Snapshot(ctx context.Context, id cairn.SnapshotID) error {
	take, err := p.PrepareSnapshot(ctx, false)
	if err != nil {
		return err
	}
	return take(ctx, id)
}

// SnapshotAlone takes a snapshot that the mirrors do not repeat. It needs no other member.
func (p *Primary) SnapshotAlone(ctx context.Context, id cairn.SnapshotID) error {
	take, err := p.PrepareSnapshot(ctx, true)
	if err != nil {
		return err
	}
	return take(ctx, id)
}

// TakeSnapshot is the part of a snapshot for which writes wait.
type TakeSnapshot func(context.Context, cairn.SnapshotID) error

// PrepareSnapshot does the other part of Snapshot or SnapshotAlone, for a caller that pauses hosts itself.
// The write log stays short, which slows busy hosts, until the snapshot is taken or ctx is done.
func (p *Primary) PrepareSnapshot(ctx context.Context, isAlone bool) (TakeSnapshot, error) {
	flush, isIncluded, take := p.Flush, (*link).isEqual, p.takeWithMirrors
	if isAlone {
		flush, isIncluded, take = p.syncAlone, noLink, p.takeAlone
	}
	if err := flush(ctx); err != nil {
		return nil, err
	}
	end := p.r.log.Shorten()
	stop := context.AfterFunc(ctx, end)
	p.checkpointAhead(ctx, isIncluded)
	return func(ctx context.Context, id cairn.SnapshotID) error {
		defer end()
		stop()
		return take(ctx, id)
	}, nil
}

func (p *Primary) takeWithMirrors(ctx context.Context, id cairn.SnapshotID) error {
	o := newBarrier()
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	// The mirrors store their last writes and sums beside the primary, instead of after it.
	p.requestCheckpoints((*link).isEqual)
	if err := p.snapshotLocally(id); err != nil {
		p.release(o)
		return err
	}
	p.mu.Lock()
	for _, l := range p.links {
		if !l.isAwaited {
			l.skipSnapshot(id)
		}
	}
	p.broadcast(o, &message{kind: kindSnapshot, payload: []byte(id)})
	p.snapshots, p.snapshotEras[id] = append(p.snapshots, id), p.era
	p.era++
	p.mu.Unlock()
	p.finishLocally(o, nil)
	return nil
}

func (p *Primary) syncAlone(ctx context.Context) error {
	ahead := &op{kind: opFlush, isInternal: true}
	if err := p.begin(ctx, ahead, nil); err != nil {
		return err
	}
	_ = p.r.sync() // The next sync returns the same error.
	p.release(ahead)
	return nil
}

func (p *Primary) takeAlone(ctx context.Context, id cairn.SnapshotID) error {
	o := newBarrier()
	o.isInternal = true
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	defer p.release(o)
	return p.snapshotLocally(id)
}

func noLink(*link) bool { return false }

// checkpointAhead stores the sums here and on some mirrors, so that a snapshot has few left to store
// while writes wait. Each round leaves those of the writes during it. The snapshot reports failures.
func (p *Primary) checkpointAhead(ctx context.Context, isIncluded func(*link) bool) {
	const maxRounds, maxTimeouts = 4, 5 // A group snapshot allows ten for all its preparations.
	ctx, cancel := context.WithTimeout(ctx, maxTimeouts*p.r.cfg.Timeout)
	defer cancel()
	for round := 0; round < maxRounds && max(p.r.data.DirtyPages(), p.r.log.Status().Blocks/blocksPerPage) > p.r.cfg.pagesInBarrier; round++ {
		o := &op{kind: opFlush, isInternal: true}
		if p.begin(ctx, o, nil) != nil {
			return
		}
		answered := p.requestCheckpoints(isIncluded)
		if err := p.r.checkpoint(p.ctx); err != nil {
			p.failDisk(err)
		}
		p.release(o)
		select {
		case <-answered:
		case <-ctx.Done():
		}
	}
}

// requestCheckpoints returns a channel that is closed when each of some mirrors has stored its sums, or
// has failed. The caller has begun an op.
func (p *Primary) requestCheckpoints(isIncluded func(*link) bool) <-chan struct{} {
	if p.r.data.Changes() == nil { // The mirrors may not know the message.
		isIncluded = noLink
	}
	p.mu.Lock()
	links := p.linksWhere(isIncluded)
	p.mu.Unlock()
	var waits []func() ([]byte, error)
	for _, l := range links {
		waits = append(waits, l.ask(message{kind: kindCheckpoint}))
	}
	answered := make(chan struct{})
	p.work.Go(func() {
		defer close(answered)
		for _, wait := range waits {
			_, _ = wait() // The link reports its own failure.
		}
	})
	return answered
}

// snapshotLocally ignores the caller's deadline: writes must wait until the outcome is known.
func (p *Primary) snapshotLocally(id cairn.SnapshotID) error {
	ctx, cancel := context.WithTimeout(p.ctx, slowTimeouts*p.r.cfg.Timeout)
	defer cancel()
	// A repair may be waiting for space that only the caller can free.
	unlock, err := p.resolving.lock(ctx, newBarrier().Range)
	if err != nil {
		return fmt.Errorf("snapshot %s: wait for a repair: %w", id, err)
	}
	defer unlock()
	store := p.r.cfg.Store
	existing, err := store.Snapshots(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(existing, id) {
		return fmt.Errorf("snapshot %s: was taken earlier: %w", id, cairn.ErrExists)
	}
	if err := p.r.sync(); err != nil {
		p.failDisk(err)
		return err
	}
	p.mu.Lock()
	p.setBookmark()
	p.mu.Unlock()
	failure := p.r.createSnapshot(ctx, id)
	if failure == nil {
		return nil
	}
	if existing, err = store.Snapshots(ctx); err == nil && slices.Contains(existing, id) {
		return nil
	}
	return failure
}
