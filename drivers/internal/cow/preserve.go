package cow

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn/drivers"
)

var _ drivers.WriteHook = (*Volume)(nil)

// maxBatch is the most that one caller adds to a batch, so that a huge trim lets other writers take
// turns.
const maxBatch = 64 << 20

// batch is the ranges of several writers, which share one copy and its two syncs.
type batch struct {
	ranges []Range
	done   chan struct{} // closed when err is set
	err    error
}

// IsPrepared implements drivers.WriteHook.
func (v *Volume) IsPrepared(offset, length int64) bool {
	head, err := v.head()
	if head == nil || length == 0 {
		return err == nil
	}
	head.mu.RLock()
	defer head.mu.RUnlock()
	isSet, end := head.bits.firstRun(Range{Start: offset, End: offset + length})
	return isSet && end == offset+length
}

// Prepare implements drivers.WriteHook.
func (v *Volume) Prepare(offset, length int64) error {
	if v.IsPrepared(offset, length) {
		return nil
	}
	return v.prepareRanges(context.Background(), []Range{{Start: offset, End: offset + length}})
}

// prepareRanges is Prepare for many ranges, with few syncs.
func (v *Volume) prepareRanges(ctx context.Context, ranges []Range) error {
	blocks := make([]Range, len(ranges))
	for i, r := range ranges {
		blocks[i] = wholeBlocks(r)
	}
	for _, group := range batches(normalize(blocks), maxBatch) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := v.joinBatch(group); err != nil {
			return fmt.Errorf("preserve the blocks of a snapshot: %w", err)
		}
	}
	return nil
}

// joinBatch adds ranges to the next batch and waits for it. The first member does all the work,
// including the copying. If members wrote their own copies, a failed sync of the previous batch
// could lose their pages and consume the error.
func (v *Volume) joinBatch(ranges []Range) error {
	v.mu.Lock()
	b, isFirst := v.waiting, v.waiting == nil
	if isFirst {
		b = &batch{done: make(chan struct{})}
		v.waiting = b
	}
	b.ranges = append(b.ranges, ranges...)
	v.mu.Unlock()
	if isFirst {
		v.runBatch(b)
	}
	<-b.done
	return b.err
}

// runBatch waits for the previous batch, while more writers join this one, and then copies it.
func (v *Volume) runBatch(b *batch) {
	v.copying.Lock()
	defer v.copying.Unlock()
	v.mu.Lock()
	v.waiting = nil
	v.mu.Unlock()
	b.err = v.copyToHead(normalize(b.ranges))
	close(b.done)
}

// copyToHead copies the blocks that the head lacks. No writer can be changing them.
func (v *Volume) copyToHead(ranges []Range) error {
	head, err := v.head()
	if head == nil {
		return err
	}
	_, lacks := head.split(ranges)
	if len(lacks) == 0 {
		return nil
	}
	live, err := newFile(v.live)
	if err != nil {
		return err
	}
	return v.store(head, live, lacks)
}
