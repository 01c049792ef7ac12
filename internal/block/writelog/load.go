package writelog

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// ErrUnusable means that a file has no log, or an outdated one.
var ErrUnusable = fmt.Errorf("the write log is missing, damaged or outdated: %w", cairn.ErrCorrupt)

// Recovery is what a log says about the time since the owner's last checkpoint. It may reach further back.
type Recovery struct {
	// IsComplete is set if nothing has changed except for Entries and Doubts.
	IsComplete bool
	// HasLoss is set if records are missing that were durable. Any block may then lack a flushed write.
	HasLoss bool
	Entries []Entry
	// Sums has the sum of each logged block, by its offset, or checksum.None if a part of it was not written.
	Sums map[int64]checksum.Sum
	// Doubts are the blocks that may have changed at any time. Damaged are those whose data is corrupt.
	Doubts, Damaged block.Ranges
	// Torn has the Doubts whose writes follow the end of the log. They were not flushed, unless the disk
	// has damaged the last flush.
	Torn block.Ranges
}

// Entry is a note, or else the range of a logged write.
type Entry struct {
	drivers.Range
	Note []byte
}

// foundRecord is a record with a valid header. Only that of a note has its payload.
type foundRecord struct {
	record
	slot     int
	offset   int64
	isIntact bool
	sums     []checksum.Sum
}

// Load starts to use an existing log, which must have retired the records before first. It writes
// nothing, so it works on a full pool. No change may have run.
func (d *Device) Load(ctx context.Context, file File, first uint64) (*Recovery, error) {
	d.appending.acquire()
	defer d.appending.release()
	super, err := d.readSuperblock(ctx, file)
	if err != nil {
		return nil, err
	}
	if super.First < max(first, 1) {
		return nil, ErrUnusable
	}
	var records []foundRecord
	for slot := range d.allocated {
		found, err := d.scan(ctx, file, super, slot)
		if err != nil {
			return nil, wrap(err)
		}
		records = append(records, found...)
	}
	// Of two records with one number, the later incarnation has replaced the other.
	slices.SortFunc(records, func(a, b foundRecord) int {
		return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(b.incarnation, a.incarnation))
	})
	records = slices.CompactFunc(records, func(a, b foundRecord) bool { return a.seq == b.seq })
	defer d.lock()()
	if d.file == nil { // Reads use it without a lock during Reload.
		d.file = file
	}
	d.super, d.needsResume = super, true
	return d.restore(records), nil
}

// Reload continues after a failed sync with what the disk has. The log is then incomplete. No change or
// flush may be in progress.
func (d *Device) Reload(ctx context.Context) (hasLoss bool, err error) {
	if d.Status().IsEnabled {
		if hasLoss, err = d.loadFromDisk(ctx); err != nil {
			return false, err
		}
	}
	d.appending.acquire()
	defer d.appending.release()
	d.mu.Lock()
	d.failure = nil
	d.mu.Unlock()
	if err := d.markIncomplete(ctx); err != nil {
		return hasLoss, d.fail(err)
	}
	return hasLoss, nil
}

func (d *Device) loadFromDisk(ctx context.Context) (hasLoss bool, err error) {
	if err := d.file.DropCache(); err != nil {
		return false, wrap(err)
	}
	recovery, err := d.Load(ctx, d.file, d.Status().First)
	return err == nil && (recovery.HasLoss || len(recovery.Damaged) > 0), err
}

func (d *Device) readSuperblock(ctx context.Context, file File) (newest superblock, failure error) {
	if file.Size() < d.cfg.FileSize() {
		return newest, ErrUnusable
	}
	b := make([]byte, blockSize)
	for slot := range d.allocated {
		// The other copy may be older, so an error must not select it.
		if err := file.Read(ctx, b, d.startOf(slot)-blockSize); err != nil {
			return newest, wrap(err)
		}
		if found := decodeSuperblock(b); found.Version > newest.Version {
			newest = found
		}
	}
	return newest, nil
}

// scan returns the records of a segment that are neither retired nor cancelled. It searches beyond an
// invalid one, because later records tell whether that was durable.
func (d *Device) scan(ctx context.Context, file File, super superblock, slot int) (found []foundRecord, _ error) {
	maxGap := 4*d.cfg.LargeWrite + 2*blockSize
	in := &window{file: file, start: d.startOf(slot), end: d.startOf(slot) + d.cfg.SegmentSize}
	for at, last := in.start, in.start; at < min(in.end, last+maxGap); {
		b, err := in.read(ctx, at, headerSize)
		if err != nil {
			return nil, err
		}
		r, hash, ok := decodeHeader(b, super.ID, at)
		if !ok || r.seq < super.First || r.seq >= super.Resumed && r.incarnation < super.Incarnation {
			at += headerSize
			continue
		}
		if b, err = in.read(ctx, at+headerSize, r.payloadSize()); err != nil {
			return nil, err
		}
		f := foundRecord{record: r, slot: slot, offset: at, isIntact: xxhash.Sum64(b) == hash}
		if r.kind == kindNote {
			f.payload = slices.Clone(b)
		} else {
			for data := range slices.Chunk(b, blockSize) {
				f.sums = append(f.sums, checksum.Of(data))
			}
		}
		found, at, last = append(found, f), at+r.size(), at+r.size()
	}
	return found, nil
}

// window reads a part of a file in order.
type window struct {
	file       File
	start, end int64 // of data, and of the part
	data       []byte
}

func (w *window) read(ctx context.Context, offset, length int64) ([]byte, error) {
	const step = 128 << 10
	if length < 0 || offset+length > w.end {
		return nil, ErrUnusable
	}
	if next := w.start + int64(len(w.data)); offset+length > next {
		kept, more := copy(w.data, w.data[offset-w.start:]), int(min(roundUp(length, step), w.end-next))
		w.start, w.data = offset, slices.Grow(w.data[:kept], more)[:kept+more]
		if err := w.file.Read(ctx, w.data[kept:], next); err != nil {
			return nil, err
		}
	}
	return w.data[offset-w.start:][:length], nil
}

// restore sets the state from the records, which are in order. d.mu is held.
func (d *Device) restore(records []foundRecord) *Recovery {
	d.forget(d.locate(everything()))
	d.reuses++
	d.current, d.sealed, d.notes, d.storedPosition = &segment{first: d.super.First}, nil, nil, d.super.Position
	last, synced := d.super.First-1, d.super.Synced
	for _, r := range records {
		synced = max(synced, r.synced)
	}
	recovery := &Recovery{Sums: make(map[int64]checksum.Sum)}
	for i := range records {
		r := &records[i]
		if r.seq > synced && (!r.isIntact || r.seq > max(last, synced)+1) {
			// A crash has torn the log here, unless the disk has damaged its last flush.
			if r.kind == kindWrite || r.kind == kindIntent {
				recovery.Doubts = append(recovery.Doubts, checksum.WholeBlocks(r.Range))
			}
			if r.kind == kindWrite {
				recovery.Torn = append(recovery.Torn, checksum.WholeBlocks(r.Range))
			}
			continue
		}
		recovery.HasLoss, last = recovery.HasLoss || r.seq != last+1, r.seq
		d.restoreRecord(r)
		recovery.add(r)
	}
	recovery.HasLoss = recovery.HasLoss || last < synced
	recovery.IsComplete = d.super.IsComplete && !recovery.HasLoss
	recovery.Doubts, recovery.Torn = block.Union(recovery.Doubts), block.Union(recovery.Torn)
	d.current.isIncomplete, d.position = !recovery.IsComplete, d.storedPosition
	d.logSync.written, d.logSync.synced = max(last, synced), synced
	return recovery
}

func (d *Device) restoreRecord(r *foundRecord) {
	if d.current.size > 0 && r.slot != d.current.slot {
		d.sealed, d.current = d.current, &segment{first: r.seq}
	}
	d.current.slot, d.current.size = r.slot, r.offset+r.size()-d.startOf(r.slot)
	for slot := range d.allocated {
		d.setAllocated(slot, d.cfg.SegmentSize) // The earlier process may have used all of it.
	}
	d.super.Incarnation = max(d.super.Incarnation, r.incarnation)
	d.applyRecord(&r.record, r.offset)
}

func (rec *Recovery) add(r *foundRecord) {
	blocks := checksum.WholeBlocks(r.Range)
	if r.kind == kindWrite || r.kind == kindRevoke {
		rec.Damaged = rec.Damaged.Without(block.Ranges{blocks})
	}
	switch {
	case r.kind == kindIntent, r.kind == kindRevoke:
		rec.Doubts = append(rec.Doubts, blocks)
	case r.kind == kindNote && r.isIntact:
		rec.Entries = append(rec.Entries, Entry{Note: r.payload})
	case r.kind == kindWrite && !r.isIntact:
		rec.Doubts, rec.Damaged = append(rec.Doubts, blocks), block.Union(rec.Damaged, block.Ranges{blocks})
	case r.kind == kindWrite:
		rec.Entries = append(rec.Entries, Entry{Range: r.Range})
		for i, sum := range r.sums {
			offset := blocks.Start + int64(i)*blockSize
			if offset < r.Start || offset+blockSize > r.End { // The old part may have been damaged.
				sum = checksum.None
			}
			rec.Sums[offset] = sum
		}
	}
}

// Discard makes a following Replay omit some logged blocks.
func (d *Device) Discard(blocks block.Ranges) {
	defer d.lock()()
	for _, r := range blocks {
		d.forget(d.locate(r))
	}
}

// Replay makes the store of a log that was just loaded complete by itself, and empties the log. The owner
// saves nothing, so the log stays incomplete.
func (d *Device) Replay(ctx context.Context) error {
	if !d.Status().IsEnabled {
		return nil
	}
	return d.Checkpoint(ctx, func() error { return d.MarkIncomplete(ctx) })
}

// Apply is like Replay, but leaves the log as it is, like a crash during a checkpoint.
func (d *Device) Apply(ctx context.Context) error {
	// After a failed sync, the cache may have records that the disk lacks.
	if hasLoss, err := d.loadFromDisk(ctx); hasLoss || err != nil {
		return cmp.Or(err, ErrUnusable)
	}
	if d.sealed != nil {
		if err := d.drain(ctx, d.sealed); err != nil {
			return err
		}
	}
	return d.drain(ctx, d.current)
}
