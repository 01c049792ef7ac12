package writelog

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file writes the log's file. The callers of its unexported methods hold d.appending.

const (
	// allocationStep is how far a segment is filled with zeros ahead of its records, so that few syncs
	// change the file system's metadata.
	allocationStep = 256 << 10

	maxNotes, maxNoteSize = 16, 16 << 10
)

// Start begins an empty log in a file with any contents. It calls announce before the log is used.
// Changes may be in progress.
func (d *Device) Start(ctx context.Context, file File, announce func(first uint64) error) error {
	super := superblock{ID: rand.Uint64() | 1, Version: 1, First: 1}
	if err := d.writeSuperblock(ctx, file, super); err != nil {
		return err
	}
	if err := file.Flush(ctx); err != nil {
		return wrap(err)
	}
	if err := announce(super.First); err != nil {
		return err
	}
	d.appending.acquire()
	defer d.appending.release()
	defer d.lock()()
	d.file, d.super = file, super
	return nil
}

// Note adds something of the owner to the log, after all completed changes and before all later ones.
// It does no I/O, and the log may omit any note.
func (d *Device) Note(note []byte) {
	defer d.lock()()
	if d.file != nil && len(note) <= maxNoteSize {
		d.notes = append(d.notes[max(0, len(d.notes)+1-maxNotes):], record{kind: kindNote, Range: span(0, len(note)), payload: note})
	}
}

// unreservedSize leaves a segment room to revoke each block that the log can have.
func (d *Device) unreservedSize() int64 {
	return d.cfg.SegmentSize - 2*d.cfg.SegmentSize/blockSize*headerSize
}

// append writes a record, which must fit the current segment.
func (d *Device) append(ctx context.Context, r record) error {
	if err := d.resume(ctx); err != nil {
		return err
	}
	if r.kind == kindWrite {
		if err := d.allocateNextSegment(ctx); err != nil {
			return err
		}
	}
	s, records := d.current, d.numberWithNotes(r)
	buf, _ := d.buffers.Get().(*[]byte)
	if buf == nil {
		buf = new([]byte)
	}
	defer d.buffers.Put(buf)
	b, start := (*buf)[:0], d.startOf(s.slot)+s.size
	for i := range records {
		b = records[i].appendTo(b, d.super.ID, start+int64(len(b)))
	}
	// The kernel would have to read a page that the write covers only in part.
	size := s.size + int64(len(b))
	if err := d.assertFits(size); err != nil {
		return err
	}
	padded := roundUp(size, blockSize)
	if r.kind == kindWrite {
		withRevocations := roundUp(size+int64(len(d.index)+1)*headerSize, allocationStep)
		if wanted := min(withRevocations, d.cfg.SegmentSize, d.cfg.Budget.share()); wanted > d.allocated[s.slot] {
			padded = max(padded, wanted)
		}
	}
	*buf = append(b, make([]byte, padded-size)...)
	err := d.file.Write(ctx, *buf, start)
	defer d.lock()()
	if d.setAllocated(s.slot, max(padded, d.allocated[s.slot])); err != nil {
		d.needsResume = true
		return wrap(err)
	}
	s.size, d.logSync.written = size, d.logSync.written+uint64(len(records))
	d.applyRecord(&r, d.startOf(s.slot)+size-r.size())
	return nil
}

// allocateNextSegment lets a full pool revoke the current segment's records after it has been sealed.
func (d *Device) allocateNextSegment(ctx context.Context) error {
	slot, wanted := 1-d.current.slot, min(allocationStep, d.cfg.SegmentSize)
	size := d.allocated[slot]
	if size >= wanted {
		return nil
	}
	if err := d.file.Write(ctx, make([]byte, wanted-size), d.startOf(slot)+size); err != nil {
		return wrap(err)
	}
	defer d.lock()()
	d.setAllocated(slot, wanted)
	return nil
}

func (d *Device) numberWithNotes(r record) []record {
	defer d.lock()()
	room := d.unreservedSize() - d.current.size - r.size()
	records := append(slices.DeleteFunc(d.notes, func(note record) bool { room -= note.size(); return room < 0 }), r)
	d.notes = nil
	for i := range records {
		r := &records[i]
		r.incarnation, r.seq, r.synced = d.super.Incarnation, d.logSync.written+1+uint64(i), d.logSync.synced
	}
	return records
}

// applyRecord updates the state for a record at an offset of the file. d.mu is held.
func (d *Device) applyRecord(r *record, offset int64) {
	switch r.kind {
	case kindWrite:
		blocks, before := checksum.WholeBlocks(r.Range), len(d.index)
		for at := blocks.Start; at < blocks.End; at += blockSize {
			d.index[at] = offset + headerSize + at - blocks.Start
		}
		d.cfg.Budget.blocks.Add(int64(len(d.index) - before))
	case kindRevoke:
		d.forget(d.locate(r.Range))
	case kindPosition:
		if p := (Position{uint64(r.Start), uint64(r.End)}); p.Compare(d.storedPosition) > 0 {
			d.storedPosition = p
		}
	case kindIntent, kindNote:
	}
}

// forget removes blocks from the index. d.mu is held.
func (d *Device) forget(logged []location) {
	for _, l := range logged {
		delete(d.index, l.offset)
	}
	if d.cfg.Budget.blocks.Add(-int64(len(logged))); len(d.index) == 0 {
		d.index = make(map[int64]int64) // A map never shrinks.
	}
}

func everything() drivers.Range { return drivers.Range{End: 1 << 62} }

// Resume durably cancels what a crash or a failed change may have left after the last record. Until
// then, a restart may complete such a change.
func (d *Device) Resume(ctx context.Context) error {
	d.appending.acquire()
	err := d.resume(ctx)
	d.appending.release()
	return d.report(err)
}

func (d *Device) resume(ctx context.Context) error {
	if _, _, failure := d.countsOf(&d.logSync); failure != nil || !d.needsResume {
		return failure
	}
	return d.updateSuperblock(ctx, func(*superblock) {})
}

// updateSuperblock durably changes the superblock, and resumes the log if necessary.
func (d *Device) updateSuperblock(ctx context.Context, change func(*superblock)) error {
	position := d.Status().Position
	// The new superblock vouches for all records, and stops cancelling those that they have replaced.
	if err := d.syncLog(); err != nil {
		return err
	}
	d.mu.Lock()
	if d.super.Version++; d.needsResume {
		d.super.Incarnation, d.super.Resumed = d.super.Incarnation+1, d.logSync.written+1
	}
	next := d.super
	next.Synced, next.Position = d.logSync.synced, position
	d.mu.Unlock()
	change(&next)
	if err := d.assertSuperblock(next); err != nil {
		return err
	}
	err := d.writeSuperblock(ctx, d.file, next)
	if err == nil {
		err = d.syncUpTo(&d.logSync, d.file, always)
	}
	defer d.lock()()
	if d.needsResume = err != nil; err == nil {
		d.super, d.storedPosition = next, position
	}
	return err
}

func (d *Device) writeSuperblock(ctx context.Context, file File, super superblock) error {
	for slot := range d.allocated {
		if err := file.Write(ctx, super.encode(), d.startOf(slot)-blockSize); err != nil {
			return wrap(err)
		}
	}
	return nil
}

// MarkIncomplete durably records that something has changed, or is about to, that the log does not
// name. That ends with a checkpoint that starts later.
func (d *Device) MarkIncomplete(ctx context.Context) error {
	d.appending.acquire()
	err := d.markIncomplete(ctx)
	d.appending.release()
	return d.report(err)
}

func (d *Device) markIncomplete(ctx context.Context) error {
	d.mu.Lock()
	d.current.isIncomplete = true
	d.mu.Unlock()
	if !d.super.IsComplete && !d.needsResume {
		return nil
	}
	return d.updateSuperblock(ctx, func(s *superblock) { s.IsComplete = false })
}
