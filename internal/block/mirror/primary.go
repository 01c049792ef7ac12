package mirror

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

const (
	// eraDuration is how long an era lasts after its first change.
	eraDuration = 30 * time.Second
	// quietTime is the pause in large writes after which a volume without mirrors stores their sums.
	quietTime = 2 * time.Second
	// maxChangeSize is the largest write of NBD. It also splits large trims, so that a slower pool
	// does not fall far behind.
	maxChangeSize = 32 << 20
	// slowTimeouts is the multiple of Config.Timeout for steps that involve a pool's tools.
	slowTimeouts = 60
)

// Primary serves a volume to hosts for one term. Its methods are safe for concurrent use. While the
// volume has fewer than Set.MinCopies members, they wait.
//
// A method that changes data within the volume returns only nil, ErrStopped or the error of its
// context. After an error the change may still take effect, but before any later request for the
// same range.
type Primary struct {
	r       *Replica
	cluster Cluster
	term    uint64
	losses  uint64
	size    atomic.Int64 // changed only under mu
	// inherited is this replica's settled era when the term began.
	inherited  Era
	history    cairn.ReplicaHistory // of this replica, when the term began
	startedAt  time.Time
	revertedTo cairn.SnapshotID // the snapshot with which the term began, or ""
	// resolving is held while blocks or their sums are repaired, which also reads do.
	resolving rangeLock
	adoptions atomic.Uint64 // counts the completed changes by votes of witnesses
	// isRecovering is set from a restart until a mirror has caught up. It is cleared under resolving.
	isRecovering atomic.Bool
	scrubRate    atomic.Int64
	isConfirming atomic.Bool // whether the primary's own uncertain sums are being confirmed
	// isStalled is set when a request has waited for mirrors for Config.Timeout.
	isStalled atomic.Bool
	received  atomic.Uint64 // counts the messages from all links

	ctx       context.Context // done when the primary stops, with the reason as its cause
	stop      context.CancelCauseFunc
	work      sync.WaitGroup // goroutines, and requests that access the disk
	outboxes  sync.Pool      // of *outbox
	payloads  sync.Pool      // of *sharedPayload
	hasChange chan struct{}  // signaled if the members may have to change
	hasWrites chan struct{}  // signaled if an era must be ended

	mu         sync.Mutex
	set        Set
	members    int           // including the primary
	updated    chan struct{} // closed and replaced when the set changes
	mirrors    map[cairn.ReplicaID]*mirror
	links      []*link
	ops        []*op // in order of arrival
	seq        uint64
	lastChange uint64 // the seq of the last write or trim
	// watermark is the sequence number up to which all members have all changes.
	watermark  uint64
	era        Era
	joins      uint64
	isWatching bool
	// isAfterLoss is set if the term began with a loss, and hosts have written nothing since.
	isAfterLoss bool
	former      formerMembers
	// snapshots lists the snapshots that every member must have, oldest first.
	snapshots []cairn.SnapshotID
	// snapshotEras has the last era of each snapshot that was taken in this term.
	snapshotEras map[cairn.SnapshotID]Era
	scrub        *scrub    // the step in progress, or nil
	point        syncPoint // the newest sync point of this term
	// bookmarked is the last point, and unmarkedUnits counts the changes since.
	bookmarked    changes.Point
	unmarkedUnits int
	adopting      block.Ranges // blocks of witnesses that were sent to the mirrors, and are being written
}

// Losses returns the set's loss counter, which is constant during a term.
func (p *Primary) Losses() uint64 { return p.losses }

// Size returns the size that all members have, and that hosts must stay within. A failed extension
// may have left this replica larger, and the mirrors may be unable to match that.
func (p *Primary) Size() int64 { return p.size.Load() }

// WhyBlocked returns why a change cannot complete now, or nil.
func (p *Primary) WhyBlocked() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.ctx.Err() != nil:
		return ErrStopped
	case p.members < p.set.MinCopies:
		return fmt.Errorf("too few replicas are in sync: %w", cairn.ErrUnavailable)
	}
	return nil
}

// Write returns once all members have the data in their page cache.
func (p *Primary) Write(ctx context.Context, data []byte, offset int64) error {
	for part := range slices.Chunk(data, maxChangeSize) {
		r := drivers.Range{Start: offset, End: offset + int64(len(part))}
		if err := p.change(ctx, &message{kind: kindWrite, Range: r, payload: part}); err != nil {
			return err
		}
		offset = r.End
	}
	return nil
}

// TryWrite starts a write. It returns nil if the write would have to wait for its range, a stamp,
// a checksum or a snapshot's copy.
func (p *Primary) TryWrite(data []byte, offset int64) drivers.PendingWrite {
	m := &message{kind: kindWrite, Range: drivers.Range{Start: offset, End: offset + int64(len(data))}, payload: data}
	if !p.r.contains(m.Range) || m.Len() > maxChangeSize || !p.r.log.IsPrepared(offset, m.Len()) || !p.r.data.IsCached(m.Range) {
		return nil
	}
	w := &pendingWrite{p: p, op: op{kind: opWrite, Range: m.Range}}
	p.mu.Lock()
	isStarted := p.r.stamps.want(p.era, []drivers.Range{m.Range}) && p.tryBegin(&w.op)
	if isStarted {
		p.startRequest(&w.op, m)
	}
	p.mu.Unlock()
	if !isStarted {
		return nil
	}
	w.sendClaimed()
	p.finishLocally(&w.op, p.r.apply(m))
	return w
}

type pendingWrite struct {
	p *Primary
	op
}

func (w *pendingWrite) Wait(ctx context.Context) error { return w.p.wait(ctx, &w.op) }

// Zero is like Write for zeros. The replicas may deallocate the range if mayPunch is set.
func (p *Primary) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	for start := r.Start; start < r.End; start += maxChangeSize {
		m := &message{kind: kindZero, Range: drivers.Range{Start: start, End: min(r.End, start+maxChangeSize)}}
		if mayPunch {
			m.flags = flagPunch
		}
		if err := p.change(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

func (p *Primary) change(ctx context.Context, m *message) error {
	if err := p.r.checkRange(m.Range); err != nil {
		return err
	}
	p.repairEdges(ctx, m.Range)
	defer p.sharePayload(m)()
	o := &op{kind: opWrite, Range: m.Range}
	if err := p.begin(ctx, o, func() { p.startRequest(o, m) }); err != nil {
		return err
	}
	o.sendClaimed()
	p.finishLocally(o, p.changeLocally(m))
	return p.wait(ctx, o)
}

func (p *Primary) changeLocally(m *message) error {
	if err := p.r.stamps.stamp(m.era, m.Range); err != nil {
		return err
	}
	return p.r.apply(m)
}

// WriteDurably is Write and Flush in one round trip.
func (p *Primary) WriteDurably(ctx context.Context, data []byte, offset int64) error {
	r := drivers.Range{Start: offset, End: offset + int64(len(data))}
	if err := p.r.checkRange(r); err != nil {
		return err
	}
	r.Start = max(r.Start, r.End-maxChangeSize)
	if err := p.Write(ctx, data[:r.Start-offset], offset); err != nil {
		return err
	}
	p.repairEdges(ctx, r)
	write, m := &op{kind: opWrite, Range: r}, &message{kind: kindWrite, Range: r, payload: data[r.Start-offset:]}
	defer p.sharePayload(m)()
	flush, request := &op{kind: opFlush}, &message{kind: kindFlush}
	if err := p.begin(ctx, write, func() {
		p.startRequest(write, m)
		if p.tryBegin(flush) { // It fails only if the primary has just stopped.
			p.broadcast(flush, request)
		}
	}); err != nil {
		return err
	}
	write.sendClaimed()
	if p.finishLocally(write, p.changeLocally(m)); !flush.isStarted {
		return ErrStopped
	}
	p.finishLocally(flush, p.flushLocally(request))
	return p.wait(ctx, flush)
}

// flushLocally makes the changes durable that precede a flush in the stream, as the mirrors do.
func (p *Primary) flushLocally(flush *message) error {
	if err := p.awaitLocalWrites(); err != nil {
		return err
	}
	p.r.log.SetPosition(positionOf(flush))
	return p.r.sync()
}

// Flush returns once all acknowledged writes are durable on all members.
func (p *Primary) Flush(ctx context.Context) error {
	o, m := &op{kind: opFlush}, &message{kind: kindFlush}
	if err := p.begin(ctx, o, func() { p.startRequest(o, m) }); err != nil {
		return err
	}
	o.sendClaimed()
	p.finishLocally(o, p.flushLocally(m))
	return p.wait(ctx, o)
}

// newBarrier returns an op that excludes all writes.
func newBarrier() *op { return &op{kind: opBarrier, Range: drivers.Range{End: math.MaxInt64}} }

// ErrMirrorsCannotGrow means that an extension would cost the volume mirrors that it needs. The
// primary has not grown, so they can return.
var ErrMirrorsCannotGrow = errors.New("too few mirrors can grow")

// growMirrors extends the mirrors ahead of the primary. A larger mirror can follow a primary, but a
// smaller one cannot, and no replica can shrink.
func (p *Primary) growMirrors(ctx context.Context, size int64) error {
	var asked []*link
	o := newBarrier()
	if err := p.begin(ctx, o, func() {
		o.isInternal = true // It must end even if it ejects every mirror.
		asked = slices.DeleteFunc(slices.Clone(p.links), func(l *link) bool { return !l.isJoined || l.isBroken })
		p.broadcast(o, &message{kind: kindGrow, Range: drivers.Range{End: size}})
	}); err != nil {
		return err
	}
	p.finishLocally(o, nil)
	if err := p.wait(ctx, o); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	copies, rejection := 1, mirrorError("")
	for _, l := range asked {
		if l.hasConfirmed(o) {
			copies++
		} else if reported, ok := errors.AsType[mirrorError](context.Cause(l.ctx)); ok {
			rejection = reported
		}
	}
	switch {
	case rejection != "" && copies < max(p.set.MinCopies, 2):
		return fmt.Errorf("%w: %w", ErrMirrorsCannotGrow, rejection)
	case copies < p.set.MinCopies:
		return fmt.Errorf("too few mirrors have responded: %w", cairn.ErrUnavailable)
	}
	return nil
}

// Grow extends the volume on all members. After an error, mirrors may be larger than the primary.
func (p *Primary) Grow(ctx context.Context, size int64) error {
	if err := p.growMirrors(ctx, size); err != nil {
		return err
	}
	o := newBarrier()
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	before := p.r.cfg.Store.Size()
	if err := p.r.grow(ctx, size); err != nil {
		// The data may have grown without its stamps. The next term completes that.
		if p.r.cfg.Store.Size() != before || errors.Is(err, cairn.ErrCorrupt) {
			p.stop(err)
		}
		p.release(o)
		return err
	}
	p.mu.Lock()
	p.size.Store(max(p.Size(), size))
	p.broadcast(o, &message{kind: kindGrow, Range: drivers.Range{End: size}}) // A mirror may have connected meanwhile.
	p.mu.Unlock()
	p.finishLocally(o, nil)
	return p.wait(ctx, o)
}

// SetSnapshots specifies the local snapshots that all replicas should have, oldest first. A member
// that lacks one is ejected, and gets it by catching up. No call of Snapshot may be in progress.
func (p *Primary) SetSnapshots(ids []cairn.SnapshotID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	eras := make(map[cairn.SnapshotID]Era)
	for _, id := range ids {
		if era, ok := p.snapshotEras[id]; ok {
			eras[id] = era
		}
	}
	p.snapshots, p.snapshotEras = slices.Clone(ids), eras
	p.wakeWaiters()
	for _, l := range p.links {
		if id := l.missingSnapshot(); l.isLive && id != "" {
			l.failLocked(fmt.Errorf("lacks snapshot %s", id))
		}
	}
}

// ForgetSnapshots stops requiring deleted snapshots of the mirrors. Unlike SetSnapshots, it may be
// called while Snapshot waits for those mirrors.
func (p *Primary) ForgetSnapshots(isDeleted func(cairn.SnapshotID) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.snapshots = slices.DeleteFunc(slices.Clone(p.snapshots), isDeleted)
	p.wakeWaiters()
}

// failDisk stops the primary because its own disk has failed. The next term hands over if it can.
func (p *Primary) failDisk(err error) {
	p.r.degrade(intact, err)
	p.stop(err)
}

// endEras settles the era some time after each change.
func (p *Primary) endEras() {
	for {
		select {
		case <-p.hasWrites:
		case <-p.r.hasFailedCheckpoint:
		case <-p.ctx.Done():
			return
		}
		// After a rescan, no replica can be a witness until an era has settled.
		if !p.r.isRescanned() && !p.awaitEndOfEra() || p.endEra() != nil {
			return
		}
		if err := p.r.checkpoint(p.ctx); err != nil {
			p.failDisk(err)
		}
		signal(p.r.hasUncertainSums) // A disk error may have left some on any member.
	}
}

// awaitEndOfEra reports whether the primary is still running. The log has no sums of large writes, so
// after a crash only a mirror can confirm them. A primary without one takes checkpoints in their pauses.
func (p *Primary) awaitEndOfEra() bool {
	end := time.After(eraDuration)
	var poll <-chan time.Time
	p.mu.Lock()
	if p.members == 1 && p.set.MinCopies == 1 {
		poll = time.Tick(quietTime)
	}
	p.mu.Unlock()
	for previous := uint64(0); ; {
		select {
		case <-poll:
			log := p.r.log.Status()
			if log.LastDirect != 0 && log.LastDirect == previous && !log.IsBypassed {
				if err := p.r.checkpoint(p.ctx); err != nil {
					p.failDisk(err)
				}
			}
			previous = log.LastDirect
			continue
		case <-end:
		case <-p.r.isCrowded:
		case <-p.ctx.Done():
		}
		return p.ctx.Err() == nil
	}
}

// endEra starts a new era, and settles the old one once it is durable on all members.
func (p *Primary) endEra() error {
	var ended Era
	o, m := &op{kind: opFlush}, &message{kind: kindFlush}
	if err := p.begin(p.ctx, o, func() {
		p.setBookmark()
		ended = p.era
		p.era++
		p.broadcast(o, m)
	}); err != nil {
		return err
	}
	p.finishLocally(o, p.flushLocally(m))
	if err := p.wait(p.ctx, o); err != nil {
		return err
	}
	if err := p.r.updateHeader(func(h *header) { h.Settled, h.IsRescanned = ended, false }); err != nil {
		p.failDisk(err)
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range p.links {
		if l.isAwaited {
			l.enqueue(&message{kind: kindSettle, era: ended})
		}
	}
	return nil
}

// sleep waits for d, and reports whether ctx is still live.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
