package checksum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// checkpointBatch is the number of pages after which a checkpoint lets other writers take turns.
const checkpointBatch = 512

func acquire(semaphore chan struct{}) (release func()) {
	semaphore <- struct{}{}
	return func() { <-semaphore }
}

// limitDirtyPages writes some pages if the cache has nothing else to evict.
func (t *table) limitDirtyPages(ctx context.Context) error {
	for t.cache.pages.Load() >= t.cache.limit && !t.cache.makeRoom() {
		t.mu.Lock()
		indexes := someKeys(t.dirty, evictionBatch)
		t.mu.Unlock()
		if len(indexes) < int(min(evictionBatch, max(1, t.cache.limit))) {
			return nil
		}
		if err := t.writePages(ctx, indexes); err != nil {
			return err
		}
	}
	return nil
}

// writePages writes both copies of those pages that are dirty. It does not sync them.
func (t *table) writePages(ctx context.Context, indexes []int64) error {
	if err := t.recordLayout(ctx); err != nil {
		return err
	}
	if err := t.recordGuesses(ctx); err != nil {
		return err
	}
	defer acquire(t.writing)()
	var (
		written  block.Ranges
		encoded  = make([]byte, 0, len(indexes)*pageSize)
		versions = make(map[int64]uint64)
	)
	for _, index := range slices.Sorted(slices.Values(indexes)) {
		t.mu.Lock()
		// A page with a newer guess was read again meanwhile, so the caller's change has been written.
		if p := t.dirty[index]; p != nil && len(t.unrecorded.Within(t.pageRange(index))) == 0 {
			written, encoded, versions[index] = block.AppendRange(written, t.pageRange(index)), AppendSums(encoded, p.sums...), p.version
			encoded = append(encoded, make([]byte, pageSize-len(p.sums)*SumSize)...)
		}
		t.mu.Unlock()
	}
	// After a crash, only the write log tells which sums may be newer than their blocks.
	if log, ok := t.data.(writeLog); ok && len(written) > 0 {
		if err := log.SyncRecords(); err != nil {
			return err
		}
	}
	if err := t.writeCopies(ctx, written, encoded); err != nil {
		return fmt.Errorf("write checksums: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unsynced = block.Union(t.unsynced, written); len(t.unsynced) > maxRanges {
		t.unsynced = block.Ranges{{Start: t.unsynced[0].Start, End: t.unsynced[len(t.unsynced)-1].End}}
	}
	t.unsaved = t.unsaved.Without(written)
	for index, version := range versions {
		p := t.dirty[index]
		if p == nil {
			continue
		}
		if p.writtenIn = t.checkpoint; p.version == version {
			delete(t.dirty, index)
			t.clean[index] = p
		}
	}
	return nil
}

// writeCopies writes the encoded pages for some ranges of the volume.
func (t *table) writeCopies(ctx context.Context, ranges block.Ranges, encoded []byte) error {
	var targets []drivers.Range
	for run := range ranges.Pieces(stripePages * t.pageSpan) {
		for i := range copies {
			targets = append(targets, span(t.currentLayout().pageOffset(run.Start/t.pageSpan, i), int(run.Len()/t.pageSpan*pageSize)))
		}
	}
	// All pages share one wait for the pool's snapshots.
	if p, ok := t.writer.(interface{ PrepareRanges([]drivers.Range) error }); ok {
		if err := p.PrepareRanges(targets); err != nil {
			return err
		}
	}
	var failure error
	for both := range slices.Chunk(targets, copies) {
		for _, target := range both { // One bad sector must not keep the other pages from the disk.
			failure = cmp.Or(failure, t.writer.Write(ctx, encoded[:target.Len()], target.Start))
		}
		encoded = encoded[both[0].Len():]
	}
	return failure
}

// sync makes the written pages durable. The kernel reports a lost page only once, so after a
// failure the cached ones are dirty again, and those that were evicted since are uncertain.
func (t *table) sync(ctx context.Context) error {
	defer acquire(t.syncing)()
	t.mu.Lock()
	unsynced, checkpoint := t.unsynced, t.checkpoint
	t.unsynced = nil
	t.mu.Unlock()
	err := t.writer.Flush(ctx)
	if err == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.syncedIn = checkpoint
		return nil
	}
	defer acquire(t.writing)()
	t.mu.Lock()
	defer t.mu.Unlock()
	var evicted block.Ranges
	for part := range block.Union(unsynced, t.unsynced).Pieces(t.pageSpan) {
		p := t.lookup(part.Start / t.pageSpan)
		if p != nil {
			t.markDirty(part.Start/t.pageSpan, p)
		}
		if p == nil || p.wasUnsynced {
			evicted = block.AppendRange(evicted, part)
		}
	}
	t.distrust(evicted...)
	t.unsaved = block.Union(t.unsaved, evicted)
	t.stale = block.Union(t.stale, evicted).Within(WholeBlocks(drivers.Range{End: t.data.Size()}))
	t.failedSyncs++
	t.losses++
	return fmt.Errorf("sync checksums: %w", err)
}

// detectStalePages makes the sums uncertain whose writeback has failed. Until a sync reports that,
// a read of their page can return older ones.
func (t *table) detectStalePages(ctx context.Context) {
	t.mu.Lock()
	isSynced := len(t.unsynced) == 0 && len(t.syncing) == 0
	t.mu.Unlock()
	if isSynced {
		return
	}
	if err := t.sync(context.WithoutCancel(ctx)); err != nil {
		t.logger.Warn("checksum: recent checksums may be lost, so they are uncertain", "error", err)
	}
}

// Checkpoint makes the sums of all completed changes durable, and returns its number. It calls
// syncData to flush the data. The device must have sums, and calls must not overlap.
func (d *Device) Checkpoint(ctx context.Context, syncData func() error) (uint64, error) {
	t := d.table.Load()
	// A sum is stored as certain only after it and its block are durable.
	t.mu.Lock()
	t.checkpoint++
	t.guessed = nil
	next, dirty, failedSyncs := t.superblock, slices.Sorted(maps.Keys(t.dirty)), t.failedSyncs
	isClosed := t.isClosed
	t.mu.Unlock()
	if isClosed {
		return 0, fs.ErrClosed
	}
	next.size = d.Size()
	var err error
	if next.changesHead, err = t.storeChanges(ctx, func() error {
		if err := syncData(); err != nil {
			return err
		}
		return t.storePages(ctx, dirty, failedSyncs)
	}); err != nil {
		return 0, err
	}
	if err := t.assertSumsAreDurable(next.checkpoint, dirty); err != nil {
		return 0, err
	}
	if err := t.updateSuperblock(ctx, func(r *superblock) { *r = next }); err != nil {
		return 0, err
	}
	return next.checkpoint, nil
}

// LastCheckpoint returns the number of the checkpoint that was loaded or begun last. The device must have
// sums.
func (d *Device) LastCheckpoint() uint64 {
	t := d.table.Load()
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.checkpoint
}

// DirtyPages returns the number of pages of sums that a checkpoint would write.
func (d *Device) DirtyPages() int {
	t := d.table.Load()
	if t == nil {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.dirty)
}

// recordGuesses stores that guessed sums are uncertain, before a page can take them to the disk.
func (t *table) recordGuesses(ctx context.Context) error {
	t.mu.Lock()
	unrecorded := t.unrecorded
	t.mu.Unlock()
	if len(unrecorded) == 0 {
		return nil
	}
	if err := t.updateSuperblock(ctx, func(r *superblock) { r.uncertain = block.Union(r.uncertain, unrecorded) }); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unrecorded = t.unrecorded.Without(unrecorded)
	return nil
}

func (t *table) updateSuperblock(ctx context.Context, update func(*superblock)) error {
	defer acquire(t.recording)()
	t.mu.Lock()
	old, next := t.stored, t.stored
	update(&next)
	next.uncertain = block.Union(next.uncertain, t.guessed)
	t.mu.Unlock()
	if err := t.assertSuperblock(old, next); err != nil {
		return err
	}
	t.mu.Lock()
	t.stored = next
	t.mu.Unlock()
	encoded := next.encode()
	// One copy is durable while the other is written. Both are synced, because the owner rejects an
	// older one, and one damaged block must not discard all sums.
	for i := range int64(copies) {
		if err := t.writer.Write(ctx, encoded, i*superblockSize); err != nil {
			return fmt.Errorf("write checksums: %w", err)
		}
		if err := t.sync(ctx); err != nil {
			return err
		}
	}
	return nil
}

// storePages makes pages durable. failedSyncs is the table's count from when they were dirty.
func (t *table) storePages(ctx context.Context, indexes []int64, failedSyncs int) error {
	for batch := range slices.Chunk(indexes, checkpointBatch) {
		if err := t.writePages(ctx, batch); err != nil {
			return err
		}
	}
	if err := t.sync(ctx); err != nil {
		return err
	}
	if t.hasFailedSince(failedSyncs) {
		return errConcurrentSync
	}
	return nil
}

var errConcurrentSync = errors.New("sync checksums: a concurrent sync has failed")

func (t *table) hasFailedSince(failedSyncs int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failedSyncs != failedSyncs
}
