package writelog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// drainBatch is the number of blocks after which a drain lets other changes take turns.
	drainBatch = 64
	// idleTime is how long a log keeps its space without a change, at least.
	idleTime = 10 * time.Second
)

// Checkpoint writes all completed changes to the store, and retires their records. In between it calls
// save, which must durably store all that the owner knows about the changes that have ended.
func (d *Device) Checkpoint(ctx context.Context, save func() error) error {
	if !d.Status().IsEnabled {
		return save()
	}
	d.mu.Lock()
	last := d.current
	d.mu.Unlock()
	for {
		s := d.sealIfUsed()
		if s == nil {
			return d.finishCheckpoint(ctx, save())
		}
		if err := d.retire(ctx, s, save); err != nil || s == last {
			return d.finishCheckpoint(ctx, err)
		}
	}
}

// Advance is like Checkpoint for only the segment that has filled. Without one, it does nothing.
func (d *Device) Advance(ctx context.Context, save func() error) error {
	d.mu.Lock()
	s := d.sealed
	d.mu.Unlock()
	if s == nil {
		return nil
	}
	return d.finishCheckpoint(ctx, d.retire(ctx, s, save))
}

// sealIfUsed returns the oldest segment, or nil if there is nothing to retire.
func (d *Device) sealIfUsed() *segment {
	d.appending.acquire()
	defer d.appending.release()
	defer d.lock()()
	if d.sealed == nil && (d.current.size > 0 || d.current.isIncomplete) {
		d.seal()
	}
	return d.sealed
}

func (d *Device) finishCheckpoint(ctx context.Context, err error) error {
	if err != nil {
		d.bypass(err)
		return d.report(err)
	}
	d.mu.Lock()
	d.isStuck = false
	keep := d.cfg.Budget.share()
	if time.Since(d.admittedAt) >= idleTime {
		keep = 0
	}
	d.mu.Unlock()
	d.shrink(ctx, keep)
	d.eraseIfDue(ctx)
	return nil
}

// shrink frees the space of the empty segments beyond a size.
func (d *Device) shrink(ctx context.Context, keep int64) {
	d.appending.acquire()
	defer d.appending.release()
	if d.needsResume { // The disk may have an older superblock, in which their records count.
		return
	}
	if len(d.index) > 0 {
		keep = max(keep, allocationStep)
	}
	for slot, size := range d.allocated {
		isUsed := slot == d.current.slot && d.current.size > 0 || slot != d.current.slot && d.sealed != nil
		if isUsed || size <= keep {
			continue
		}
		// After a failure, the space stays in the budget, and the next checkpoint tries again.
		if d.file.Zero(ctx, drivers.Range{Start: d.startOf(slot) + keep, End: d.startOf(slot) + size}, true) == nil {
			d.mu.Lock()
			d.setAllocated(slot, keep)
			d.mu.Unlock()
		}
	}
}

var errUndone = errors.New("a change of the same blocks has failed")

func (d *Device) retire(ctx context.Context, s *segment, save func() error) error {
	start := time.Now()
	if s.size >= d.cfg.LargeWrite {
		d.cfg.Budget.checkpoints.Add(1)
		defer d.cfg.Budget.checkpoints.Add(-1)
	}
	s.changes.Wait()
	// The owner's state is worth saving even if the store is full.
	if err := cmp.Or(d.drain(ctx, s), save()); err != nil {
		return err
	}
	d.draining.acquire()
	defer d.draining.release()
	d.appending.acquire()
	defer d.appending.release()
	if !s.isDrained {
		return wrap(errUndone)
	}
	if err := d.assertCanRetire(s); err != nil {
		return err
	}
	next := d.current
	if err := d.updateSuperblock(ctx, func(super *superblock) { super.First, super.IsComplete = next.first, !next.isIncomplete }); err != nil {
		return err
	}
	defer d.lock()()
	d.forget(d.blocksOf(s))
	d.sealed = nil
	d.reuses++
	d.adaptCapacity(s.size, time.Since(start))
	d.wakeChanges()
	return nil
}

// blocksOf returns the blocks whose newest record is in a segment. d.mu is held.
func (d *Device) blocksOf(s *segment) []location {
	start := d.startOf(s.slot)
	return slices.DeleteFunc(d.locate(everything()), func(l location) bool { return l.inFile < start || l.inFile >= start+s.size })
}

// drain makes all changes of a segment durable in the store.
func (d *Device) drain(ctx context.Context, s *segment) error {
	// A crash must not leave a change in the store that the log does not name.
	if err := d.syncLog(); err != nil {
		return err
	}
	if err := d.assertRecordsAreDurable(s); err != nil {
		return err
	}
	d.mu.Lock()
	blocks, direct := d.blocksOf(s), d.lastDirect
	s.isDrained, s.lastInStore = true, direct
	d.mu.Unlock()
	if len(blocks) == 0 {
		return d.syncStore(direct)
	}
	err := d.cfg.Store.PrepareRanges(rangesOf(blocks).Within(drivers.Range{End: d.Size()}))
	for batch := range slices.Chunk(blocks, drainBatch) {
		if err == nil {
			err = d.drainUnchanged(ctx, batch)
		}
	}
	if s.lastInStore = d.countDrain(); err != nil {
		if errors.Is(err, cairn.ErrCorrupt) { // A sync tells the owner if the store was truncated.
			err = cmp.Or(d.syncStore(always), err)
		}
		return fmt.Errorf("apply the write log: %w", err)
	}
	return d.syncStore(always)
}

func (d *Device) drainUnchanged(ctx context.Context, blocks []location) error {
	d.draining.acquire()
	defer d.draining.release()
	d.mu.Lock()
	blocks = slices.DeleteFunc(blocks, func(l location) bool { return d.index[l.offset] != l.inFile })
	d.mu.Unlock()
	return d.copyToStore(ctx, blocks)
}

// copyToStore omits what is beyond the end of a truncated store. The caller holds d.draining.
func (d *Device) copyToStore(ctx context.Context, blocks []location) error {
	var data []byte
	for _, run := range rangesOf(blocks).Within(drivers.Range{End: d.Size()}) {
		count := roundUp(run.Len(), blockSize) / blockSize
		data = slices.Grow(data[:0], int(run.Len()))[:run.Len()]
		if err := d.readLogged(ctx, data, run.Start, blocks[:count]); err != nil {
			return err
		}
		if err := d.cfg.Store.Write(ctx, data, run.Start); err != nil {
			return err
		}
		blocks = blocks[count:]
	}
	return nil
}

// Close frees the space of an empty log, and returns its part of the budget. Records that no
// checkpoint has retired stay for the next Load. No request may be in progress.
func (d *Device) Close(ctx context.Context) {
	d.shrink(ctx, 0)
	defer d.lock()()
	d.cfg.Budget.blocks.Add(-int64(len(d.index)))
	for slot := range d.allocated {
		d.setAllocated(slot, 0)
	}
	d.cfg.Budget = NewBudget(0)
}
