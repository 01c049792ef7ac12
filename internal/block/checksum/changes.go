package checksum

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// The record of changes shares the file, the checkpoints and the snapshots of the sums.

// Changes returns the record of changes, or nil if there is none.
func (r *Reader) Changes() *changes.Record {
	if t := r.table.Load(); t != nil {
		return t.changes.Load()
	}
	return nil
}

// RecordChanges starts a record of changes, which the next checkpoint stores. The device must have
// sums but no record, and a file of FileSizeWithChanges. Changes may be in progress, but no checkpoint
// or extension. written returns the ranges that may have data. Release 0.4.0 must not use the file.
func (d *Device) RecordChanges(ctx context.Context, written func() []drivers.Range) error {
	t := d.table.Load()
	if t.currentLayout() == withoutChanges {
		// A volume that was truncated has sums beyond its end, which would move to other blocks.
		if err := t.writer.Zero(ctx, drivers.Range{Start: FileSize(d.Size()), End: t.file.Size()}, true); err != nil {
			return fmt.Errorf("erase checksums: %w", err)
		}
		if err := t.sync(ctx); err != nil {
			return err
		}
		t.mu.Lock()
		t.layout, t.isLayoutUnsynced = layout(stripeCount(d.Size())), true
		t.mu.Unlock()
	}
	record := changes.New(t.changesConfig(d.cfg))
	// The record is published first, so it gets each change that written omits. Its readers wait for Start.
	record.Start(func() []drivers.Range {
		t.changes.Store(record)
		return written()
	})
	return nil
}

// FileSize returns the number of bytes that the device's file needs for a size of the volume.
func (r *Reader) FileSize(volumeSize int64) int64 {
	if t := r.table.Load(); t != nil {
		return t.currentLayout().fileSize(volumeSize)
	}
	return FileSize(volumeSize)
}

func (t *table) currentLayout() layout {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.layout
}

func (t *table) changesConfig(cfg Config) changes.Config {
	return changes.Config{Pages: changePages{t}, Logger: cfg.Logger, Violated: cfg.Violated, Shape: cfg.ChangeShape}
}

// storeChanges calls makeDurable after it has written the record's pages, and returns its head.
func (t *table) storeChanges(ctx context.Context, makeDurable func() error) (head []byte, err error) {
	record := t.changes.Load()
	if record == nil {
		return nil, makeDurable()
	}
	if err := t.recordLayout(ctx); err != nil {
		return nil, err
	}
	if err := t.assertLayoutIsStored(); err != nil {
		return nil, err
	}
	return record.Store(ctx, makeDurable)
}

// recordLayout stores a new layout, before a page is written that the old one would misread.
func (t *table) recordLayout(ctx context.Context) error {
	t.mu.Lock()
	isUnsynced := t.isLayoutUnsynced
	t.mu.Unlock()
	if !isUnsynced {
		return nil
	}
	if err := t.updateSuperblock(ctx, func(r *superblock) { r.layout = t.layout }); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isLayoutUnsynced = false
	return nil
}

// changePages implements changes.Pages.
type changePages struct{ t *table }

func (c changePages) ReadPage(ctx context.Context, p []byte, index int64) error {
	return c.t.file.Read(ctx, p, c.t.currentLayout().changePageOffset(index))
}

func (c changePages) WritePage(ctx context.Context, p []byte, index int64) error {
	return c.t.writer.Write(ctx, p, c.t.currentLayout().changePageOffset(index))
}
