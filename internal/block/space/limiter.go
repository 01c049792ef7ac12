package space

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	blockSize = 4096
	// Zeros are admitted in parts between these sizes.
	minPart, maxPart = 256 << 10, 32 << 20
	// The first estimates for a write may only have counted overwrites as new data.
	uncertainAttempts = 3
	// maxFileWrite is Samba's largest write. One that fails may leave that much space unused.
	maxFileWrite = 8 << 20
	// backgroundHeadroom is the space for new data that writes in the background leave to hosts.
	backgroundHeadroom = 64 << 20
)

// Primary is what exporters use of mirror.Primary.
type Primary interface {
	drivers.Primary
	block.Device
	block.CachedReader
	block.DurableWriter
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
	WhyBlocked() error
}

// Store is the primary's own replica. Its holes stand for those of the mirrors.
type Store interface {
	Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error)
	IsPrepared(offset, length int64) bool
	FindsHoles() bool
}

// Volume is what a Limiter knows from the replicated state.
type Volume struct {
	Pools
	// SharesBlocks is set if overwriting may need space, because of snapshots or a clone's source, or
	// because the store reports its holes as data.
	SharesBlocks bool
	// HasFileSystem is set for a share. Its file system rejects new data itself, so all of its writes
	// may use the reserve.
	HasFileSystem bool
}

// Limiter is the layer that holds back writes which the pools have no space for. No replica has seen
// such a write, so all of them stay in sync and serve the other requests.
type Limiter struct {
	Primary
	store    Store
	onFull   func()
	volume   atomic.Pointer[Volume]
	waiting  atomic.Int64  // writes that lack space
	mounts   atomic.Int64  // in progress
	trimming chan struct{} // held by a trim that needs the reserve

	mu    sync.Mutex
	queue []*request // the requests that could not pass immediately, until they end
}

// request is a change in the queue.
type request struct {
	drivers.Range
	// isUrgent is set once a read or a trim waits for the request, which may then use the reserve.
	isUrgent atomic.Bool
	done     chan struct{}
}

func (q *request) overlaps(r drivers.Range) bool { return q.Start < r.End && r.Start < q.End }

// NewLimiter returns a limiter that admits everything until SetVolume is called. It calls onFull
// repeatedly while clients cannot write new data.
func NewLimiter(primary Primary, store Store, onFull func()) *Limiter {
	l := &Limiter{Primary: primary, store: store, onFull: onFull, trimming: make(chan struct{}, 1)}
	l.SetVolume(Volume{})
	return l
}

// SetVolume applies to waiting writes too.
func (l *Limiter) SetVolume(v Volume) { l.volume.Store(&v) }

// Available returns how much new data a file system on the volume may accept.
func (l *Limiter) Available() int64 {
	free := l.volume.Load().Free()
	if free.ForData < maxFileWrite+workingSpace {
		l.onFull()
	}
	return max(0, free.ForData)
}

// BeginMount admits all writes until end is called. A file system cannot be read before it has
// written to its log.
func (l *Limiter) BeginMount() (end func()) {
	l.mounts.Add(1)
	return func() { l.mounts.Add(-1) }
}

// CopiesOnTrim reports whether the primary's pool may have to copy a range for a snapshot.
func (l *Limiter) CopiesOnTrim(r drivers.Range) bool { return !l.store.IsPrepared(r.Start, r.Len()) }

// StoredExtents returns the parts of a range that may use space in the primary's pool.
func (l *Limiter) StoredExtents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return l.store.Extents(ctx, r)
}

// FindsHoles reports whether StoredExtents is known to omit holes.
func (l *Limiter) FindsHoles() bool { return l.store.FindsHoles() }

// WaitsForSpace reports whether a write is held back.
func (l *Limiter) WaitsForSpace() bool { return l.waiting.Load() > 0 }

// WhyBlocked returns why a change cannot complete now, or nil.
func (l *Limiter) WhyBlocked() error {
	if err := l.Primary.WhyBlocked(); err != nil || !l.WaitsForSpace() {
		return err
	}
	return fmt.Errorf("writes wait for space in a full pool: %w", cairn.ErrUnavailable)
}

// tryAdmit returns the volume whose pools it has charged, or nil. It does no I/O.
func (l *Limiter) tryAdmit(r drivers.Range) *Volume {
	v := l.volume.Load()
	l.mu.Lock()
	defer l.mu.Unlock()
	if free, awaited := v.estimate(busyInterval); awaited != nil || free.ForData < r.Len() || l.isQueued(r) {
		return nil
	}
	v.beginWrite(r.Len())
	return v
}

// isQueued reports whether a request in the queue overlaps the range. l.mu is held.
func (l *Limiter) isQueued(r drivers.Range) bool {
	return slices.ContainsFunc(l.queue, func(q *request) bool { return q.overlaps(r) })
}

func rangeOf(data []byte, offset int64) drivers.Range {
	return drivers.Range{Start: offset, End: offset + int64(len(data))}
}

// TryWrite implements drivers.Primary.
func (l *Limiter) TryWrite(data []byte, offset int64) drivers.PendingWrite {
	r := rangeOf(data, offset)
	v := l.tryAdmit(r)
	if v == nil {
		return nil
	}
	pending := l.Primary.TryWrite(data, offset)
	if pending == nil {
		v.cancelWrite(r.Len())
	} else {
		v.endWrite(r.Len())
	}
	return pending
}

// Write implements block.Device.
func (l *Limiter) Write(ctx context.Context, data []byte, offset int64) error {
	return l.write(ctx, rangeOf(data, offset), func() error { return l.Primary.Write(ctx, data, offset) })
}

// WriteDurably implements block.DurableWriter.
func (l *Limiter) WriteDurably(ctx context.Context, data []byte, offset int64) error {
	return l.write(ctx, rangeOf(data, offset), func() error { return l.Primary.WriteDurably(ctx, data, offset) })
}

func (l *Limiter) write(ctx context.Context, r drivers.Range, write func() error) error {
	if v := l.tryAdmit(r); v != nil {
		defer v.endWrite(r.Len())
		return write()
	}
	return l.runInOrder(ctx, r, false, func(q *request) error { return l.writeWhenPossible(ctx, q, r, write) })
}

// WriteInBackground calls write if every pool has space for it, and for hosts after it. Otherwise it
// returns cairn.ErrNoSpace. So work that can wait neither stops hosts nor ejects a mirror.
func (l *Limiter) WriteInBackground(bytes int64, write func() error) error {
	pools := l.volume.Load().Pools
	pools.MinCopies = len(pools.Gauges)
	if pools.await(busyInterval).ForData < bytes+backgroundHeadroom {
		return fmt.Errorf("a pool of its replicas is nearly full: %w", cairn.ErrNoSpace)
	}
	pools.beginWrite(bytes)
	defer pools.endWrite(bytes)
	return write()
}

// Zero implements block.Device.
func (l *Limiter) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return l.runInOrder(ctx, r, mayPunch, func(q *request) error {
		if mayPunch {
			return l.trim(ctx, r)
		}
		return forParts(r, maxPart, func(part drivers.Range) error {
			return l.writeWhenPossible(ctx, q, part, func() error { return l.Primary.Zero(ctx, part, false) })
		})
	})
}

// trim never waits for space. A pool may copy the blocks for a snapshot before it frees them, so a
// full one gets one small part at a time.
func (l *Limiter) trim(ctx context.Context, r drivers.Range) error {
	v := l.volume.Load()
	if !l.mayBeShared(v, r) || v.Free().ForData >= r.Len() {
		// The primary would split the range within chunks of thin LVM, which then stay allocated.
		return forParts(r, maxPart, func(part drivers.Range) error { return l.Primary.Zero(ctx, part, true) })
	}
	return forParts(r, min(max(v.Free().ForDeleting/4/minPart, 1)*minPart, maxPart), func(part drivers.Range) error {
		select {
		case l.trimming <- struct{}{}:
			defer func() { <-l.trimming }()
			return l.Primary.Zero(ctx, part, true)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// forParts splits a range at the multiples of size.
func forParts(r drivers.Range, size int64, do func(drivers.Range) error) (err error) {
	for r.Len() > 0 && err == nil {
		end := min(r.End, r.Start-r.Start%size+size)
		err = do(drivers.Range{Start: r.Start, End: end})
		r.Start = end
	}
	return err
}

// Read implements block.Reader.
func (l *Limiter) Read(ctx context.Context, data []byte, offset int64) error {
	l.mu.Lock()
	earlier := l.findEarlier(rangeOf(data, offset), true)
	l.mu.Unlock()
	if err := awaitAll(ctx, earlier); err != nil {
		return err
	}
	return l.Primary.Read(ctx, data, offset)
}

// Extents implements block.Reader. A waiting write counts as data. A host would otherwise rely on
// zeros that the write replaces later, as when it skips the holes of an image that it copies.
func (l *Limiter) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	var queued []drivers.Range
	l.mu.Lock()
	for _, q := range l.queue {
		if q.overlaps(r) {
			queued = append(queued, drivers.Range{Start: max(r.Start, q.Start), End: min(r.End, q.End)})
		}
	}
	l.mu.Unlock()
	data, err := l.Primary.Extents(ctx, r)
	if err != nil {
		return nil, err
	}
	return block.Union(data, queued), nil
}

// TryRead implements block.CachedReader.
func (l *Limiter) TryRead(data []byte, offset int64) bool {
	l.mu.Lock()
	isQueued := l.isQueued(rangeOf(data, offset))
	l.mu.Unlock()
	return !isQueued && l.Primary.TryRead(data, offset)
}

// runInOrder runs a change after the earlier ones that it overlaps. A write whose host has
// disconnected could otherwise overwrite newer data once there is space.
func (l *Limiter) runInOrder(ctx context.Context, r drivers.Range, isUrgent bool, run func(*request) error) error {
	q := &request{Range: r, done: make(chan struct{})}
	l.mu.Lock()
	earlier := l.findEarlier(r, isUrgent)
	l.queue = append(l.queue, q)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.queue = slices.DeleteFunc(l.queue, func(other *request) bool { return other == q })
		close(q.done)
	}()
	if err := awaitAll(ctx, earlier); err != nil {
		return err
	}
	return run(q)
}

// findEarlier returns the requests that overlap a range, and those that they wait for. l.mu is held.
func (l *Limiter) findEarlier(r drivers.Range, isUrgent bool) (earlier []*request) {
	for _, q := range slices.Backward(l.queue) {
		if q.overlaps(r) {
			earlier, r = append(earlier, q), drivers.Range{Start: min(r.Start, q.Start), End: max(r.End, q.End)}
			q.isUrgent.CompareAndSwap(false, isUrgent)
		}
	}
	return earlier
}

func awaitAll(ctx context.Context, requests []*request) error {
	for _, q := range requests {
		select {
		case <-q.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// writeWhenPossible calls write once the pools have space for r, which is a part of the request.
func (l *Limiter) writeWhenPossible(ctx context.Context, q *request, r drivers.Range, write func() error) error {
	for attempt := 0; ; attempt++ {
		v := l.volume.Load()
		if bytes, ok := l.admit(ctx, v, r, q.isUrgent.Load()); ok {
			defer v.endWrite(bytes)
			return write()
		}
		if err := l.Primary.WhyBlocked(); errors.Is(err, cairn.ErrStale) {
			return err
		}
		if attempt == uncertainAttempts {
			l.waiting.Add(1)
			defer l.waiting.Add(-1)
		}
		if attempt >= uncertainAttempts {
			l.onFull()
		}
		select {
		case <-time.After(busyInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// admit charges the pools with the bytes that a write needs, if they have them.
func (l *Limiter) admit(ctx context.Context, v *Volume, r drivers.Range, isUrgent bool) (bytes int64, ok bool) {
	isOverwrite := v.await(busyInterval).ForData < r.Len() && l.isAllocated(ctx, r)
	if isOverwrite && !l.mayBeShared(v, r) {
		return 0, true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	free, _ := v.estimate(busyInterval)
	// A guest overwrites its journal and directories to delete a file.
	mayUseReserve := isOverwrite || isUrgent || v.HasFileSystem
	if ok = free.ForData >= r.Len() || mayUseReserve && free.ForDeleting >= r.Len() || l.mounts.Load() > 0; ok {
		v.beginWrite(r.Len())
	}
	return r.Len(), ok
}

func (l *Limiter) mayBeShared(v *Volume, r drivers.Range) bool {
	return v.SharesBlocks || !l.store.IsPrepared(r.Start, r.Len()) // Temporary snapshots have no row.
}

// isAllocated reports whether a range is known to have no holes. It checks each block, because a
// store may report only the hole at the start of a range.
func (l *Limiter) isAllocated(ctx context.Context, r drivers.Range) bool {
	return forParts(r, blockSize, func(part drivers.Range) error {
		data, err := l.store.Extents(ctx, part)
		if err == nil && len(data) == 0 {
			return cairn.ErrNotFound
		}
		return err
	}) == nil
}
