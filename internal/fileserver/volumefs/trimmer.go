package volumefs

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// trimSize is the most that a request of a client waits for.
	trimSize = 2 << 20
	// segmentSize divides the queue, so that the cost of a write does not depend on its length.
	segmentSize = 64 << 20
	// maxQueuedRanges limits the queue's memory. Further trims run immediately.
	maxQueuedRanges = 1 << 20
	// A range with more extents than maxImmediateTrims is queued, because each is a round trip.
	maxImmediateTrims = 16
	trimRetry         = 5 * time.Second
)

// sparseDevice is a device that knows how its local replica stores data.
type sparseDevice interface {
	// CopiesOnTrim reports whether the pool may have to copy the range for a snapshot.
	CopiesOnTrim(drivers.Range) bool
	// StoredExtents returns the parts of a range that may use space. That is all unless FindsHoles.
	StoredExtents(context.Context, drivers.Range) ([]drivers.Range, error)
	FindsHoles() bool
}

// trimmer is the layer that acknowledges slow trims immediately, and runs them in the background. A
// loop device starts no other request during a trim. A queued range still has its old data, which
// suits only a mounted XFS: it trims nothing but free blocks.
type trimmer struct {
	*currentPrimary // always a sparseDevice
	mayServe        func() bool
	logger          *slog.Logger
	wake, stopped   chan struct{}
	cancel          context.CancelFunc

	mu       sync.Mutex
	segments map[int64]block.Ranges // the queue, by offset divided by segmentSize
	queued   int                    // the number of ranges in segments
	batch    block.Ranges           // what remains of the segment in progress
	running  drivers.Range
	finished chan struct{} // closed when the running trim has ended
}

func startTrimmer(v volume) *trimmer {
	ctx, cancel := context.WithCancel(context.Background())
	t := &trimmer{
		currentPrimary: v.current, mayServe: v.mayServe, logger: v.logger, cancel: cancel,
		wake: make(chan struct{}, 1), stopped: make(chan struct{}), segments: make(map[int64]block.Ranges),
	}
	go t.run(ctx)
	return t
}

// wait follows cancel, which abandons the queue. A trim that outlasts the call waits for a disk, and
// the primary has already ordered it before the writes of the next mount.
func (t *trimmer) wait() {
	select {
	case <-t.stopped:
	case <-time.After(stopTimeout):
	}
}

func (t *trimmer) sparse() sparseDevice { return t.get().(sparseDevice) }

func (t *trimmer) Write(ctx context.Context, p []byte, offset int64) error {
	if err := t.dequeue(ctx, drivers.Range{Start: offset, End: offset + int64(len(p))}); err != nil {
		return err
	}
	return t.currentPrimary.Write(ctx, p, offset)
}

func (t *trimmer) WriteDurably(ctx context.Context, p []byte, offset int64) error {
	if err := t.dequeue(ctx, drivers.Range{Start: offset, End: offset + int64(len(p))}); err != nil {
		return err
	}
	return t.currentPrimary.WriteDurably(ctx, p, offset)
}

func (t *trimmer) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	parts := block.Ranges{r}
	if mayPunch {
		if t.sparse().CopiesOnTrim(r) && t.enqueue(r) {
			return nil
		}
		if parts = t.findStored(ctx, r); len(parts) > maxImmediateTrims && t.enqueue(r) {
			return nil
		}
	}
	if err := t.dequeue(ctx, r); err != nil {
		return err
	}
	for _, part := range parts {
		if err := t.currentPrimary.Zero(ctx, part, mayPunch); err != nil {
			return err
		}
	}
	return nil
}

// findStored omits the holes of a range, whose trims would count as changes.
func (t *trimmer) findStored(ctx context.Context, r drivers.Range) block.Ranges {
	stored, err := t.sparse().StoredExtents(ctx, r)
	if err != nil { // The trim reports a disk that fails.
		return block.Ranges{r}
	}
	return stored
}

// enqueue returns false if the queue is full.
func (t *trimmer) enqueue(r drivers.Range) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queued >= maxQueuedRanges {
		return false
	}
	for part := range (block.Ranges{r}).Pieces(segmentSize) {
		i := part.Start / segmentSize
		t.setSegment(i, block.Union(t.segments[i], block.Ranges{part}))
	}
	select {
	case t.wake <- struct{}{}:
	default:
	}
	return true
}

// dequeue returns once no earlier trim can reach the range.
func (t *trimmer) dequeue(ctx context.Context, r drivers.Range) error {
	t.mu.Lock()
	for i := r.Start / segmentSize; i*segmentSize < r.End; i++ {
		t.setSegment(i, t.segments[i].Without(block.Ranges{r}))
	}
	t.batch = t.batch.Without(block.Ranges{r})
	running, finished := t.running, t.finished
	t.mu.Unlock()
	if running.End <= r.Start || r.End <= running.Start {
		return nil
	}
	select {
	case <-finished:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// setSegment needs t.mu.
func (t *trimmer) setSegment(i int64, ranges block.Ranges) {
	if t.queued += len(ranges) - len(t.segments[i]); len(ranges) == 0 {
		delete(t.segments, i)
	} else {
		t.segments[i] = ranges
	}
}

func (t *trimmer) run(ctx context.Context) {
	defer close(t.stopped)
	for {
		select {
		case <-t.wake:
		case <-ctx.Done():
			return
		}
		t.mu.Lock()
		segments := slices.Sorted(maps.Keys(t.segments))
		t.mu.Unlock()
		for _, i := range segments {
			t.loadBatch(ctx, i)
			if t.trimBatch(ctx); ctx.Err() != nil {
				return
			}
		}
	}
}

// loadBatch takes a segment from the queue, without its holes.
func (t *trimmer) loadBatch(ctx context.Context, segment int64) {
	t.mu.Lock()
	ranges := t.segments[segment]
	t.batch = ranges
	t.setSegment(segment, nil)
	t.mu.Unlock()
	var holes block.Ranges
	for _, r := range ranges {
		holes = append(holes, block.Ranges{r}.Without(t.findStored(ctx, r))...)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.batch = t.batch.Without(holes)
}

// trimBatch leaves the disks to the clients for half of the time.
func (t *trimmer) trimBatch(ctx context.Context) {
	for hasWarned := false; ctx.Err() == nil; {
		start := time.Now()
		isEmpty, err := t.trimNext(ctx)
		if isEmpty {
			return
		}
		pause := min(time.Since(start), trimRetry)
		if err != nil {
			pause = trimRetry
			if !hasWarned && ctx.Err() == nil && !errors.Is(err, cairn.ErrStale) {
				t.logger.Warn("cannot return the space of deleted files to the pools; retrying", "error", err)
				hasWarned = true
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

func (t *trimmer) trimNext(ctx context.Context) (isEmpty bool, err error) {
	t.mu.Lock()
	if len(t.batch) == 0 {
		t.mu.Unlock()
		return true, nil
	}
	r := t.batch[0]
	r.End = min(r.End, (r.Start/trimSize+1)*trimSize)
	t.running, t.finished = r, make(chan struct{})
	t.mu.Unlock()

	if err = cairn.ErrStale; t.mayServe() {
		err = t.currentPrimary.Zero(ctx, r, true)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.batch = t.batch.Without(block.Ranges{r})
	}
	t.running = drivers.Range{}
	close(t.finished)
	return false, err
}
