package cow

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

var _ drivers.WriteHook = (*Volume)(nil)

// maxBatch is the most that one caller adds to a batch, so that a huge trim lets other writers take
// turns.
const maxBatch = 64 << 20

// purpose is why blocks are preserved. Calls with different purposes never run concurrently.
type purpose int

const (
	forHost    purpose = iota // may copy ahead, and may give up unreadable blocks
	forRevert                 // may give up unreadable blocks
	forReceive                // needs every block, so that it can be undone
)

// batch is the ranges of several writers, which share one copy and its two syncs.
type batch struct {
	purpose purpose
	ranges  []Range
	done    chan struct{} // closed when err is set
	err     error
}

// IsPrepared implements drivers.WriteHook. It is false if that part of the map is not cached.
func (v *Volume) IsPrepared(offset, length int64) bool {
	head, err := v.head()
	if head == nil || length == 0 {
		return err == nil
	}
	return head.bits.hasCached(Range{Start: offset, End: offset + length})
}

// Prepare implements drivers.WriteHook.
func (v *Volume) Prepare(offset, length int64) error {
	if v.IsPrepared(offset, length) {
		return nil
	}
	return v.PrepareRanges([]Range{{Start: offset, End: offset + length}})
}

// PrepareRanges is Prepare for many ranges, which share their syncs.
func (v *Volume) PrepareRanges(ranges []Range) error {
	return v.prepareRanges(context.Background(), forHost, ranges)
}

// isPreserved spares a writer the wait for a batch after a miss in the cache. If the map cannot be
// read, the batch tries again and reports the error.
func (v *Volume) isPreserved(ranges []Range) bool {
	head, err := v.head()
	if head == nil {
		return err == nil
	}
	_, lacks, err := head.bits.split(ranges)
	return err == nil && len(lacks) == 0
}

func (v *Volume) prepareRanges(ctx context.Context, why purpose, ranges []Range) error {
	blocks := make([]Range, len(ranges))
	for i, r := range ranges {
		blocks[i] = wholeBlocks(r)
	}
	for _, group := range batches(block.Union(blocks), maxBatch) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if v.isPreserved(group) {
			continue
		}
		if err := v.joinBatch(why, group); err != nil {
			return fmt.Errorf("preserve the blocks of a snapshot: %w", err)
		}
	}
	return nil
}

// joinBatch adds ranges to the next batch and waits for it. The first member does all the work,
// including the copying. If members wrote their own copies, a failed sync of the previous batch
// could lose their pages and consume the error.
func (v *Volume) joinBatch(why purpose, ranges []Range) error {
	v.mu.Lock()
	b, isFirst := v.waiting, v.waiting == nil
	if isFirst {
		b = &batch{purpose: why, done: make(chan struct{})}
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
	if b.err = v.copyToHead(b.purpose, block.Union(b.ranges)); b.err == nil {
		b.err = v.assertHeadHas(b.ranges)
	}
	close(b.done)
}

// copyToHead copies the blocks that the head lacks. No writer can be changing them.
func (v *Volume) copyToHead(why purpose, ranges []Range) error {
	head, err := v.head()
	if head == nil {
		return err
	}
	_, needed, err := head.bits.split(ranges)
	if len(needed) == 0 {
		return err
	}
	live, err := v.readLive()
	if err != nil {
		return err
	}
	if why == forHost {
		ahead, err := v.planAhead(head, needed, live.Size())
		if err != nil {
			return err
		}
		// Blocks that the writers do not need must not fail them, so try again without those.
		if len(ahead) > 0 && v.storeAhead(head, live, needed, ahead) == nil {
			return nil
		}
	}
	if err = v.store(head, live, needed, nil); why == forReceive || !errors.Is(err, unix.EIO) {
		return err
	}
	// Only a write repairs a bad sector, and the snapshots cannot read it anyway.
	lost, readErr := findUnreadable(live, needed)
	if len(lost) == 0 {
		return errors.Join(err, readErr)
	}
	if err := v.store(head, live, needed, lost); err != nil {
		return err
	}
	v.log.Error("snapshots have lost blocks that the disk cannot read", "file", v.live.Name(), "offset", lost[0].Start, "bytes", block.Ranges(lost).Total())
	return nil
}
