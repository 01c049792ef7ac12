package cow

import (
	"bytes"
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// This file changes the live volume in place, while it has no other writer. The changes keep all
// snapshots intact but are not atomic, so the caller must record how to complete or undo them.

// Live returns a reader of the live volume at its current size. Closing it does nothing.
func (v *Volume) Live() (drivers.VolumeReader, error) {
	f, err := newFile(v.live)
	return borrowedFile{f}, err
}

type borrowedFile struct{ File }

func (borrowedFile) Close() error { return nil }

// Revert is a plan to make the live volume equal to a target.
type Revert struct {
	v           *Volume
	target      drivers.VolumeReader
	differences []Difference
	// Space estimates the bytes that Reserve allocates.
	Space int64
}

// PlanRevert compares the live volume with a target. It changes nothing.
func (v *Volume) PlanRevert(ctx context.Context, target drivers.VolumeReader) (*Revert, error) {
	live, err := v.Live()
	if err != nil {
		return nil, err
	}
	candidates, err := Candidates(target, live)
	if err != nil {
		return nil, err
	}
	head, err := v.head()
	if err != nil {
		return nil, err
	}
	r := &Revert{v: v, target: target}
	// A reflink costs less than a comparison. Layers are still read, to find damage before the first change.
	if v.HasReflinks && asLayered(target) == nil {
		for _, c := range candidates {
			r.differences = append(r.differences, Difference{Range: c})
		}
	} else if r.differences, err = Differences(ctx, target, live, candidates); err != nil {
		return nil, err
	}
	for i := range r.differences {
		d := &r.differences[i]
		d.End = min(d.End, max(live.Size(), target.Size())) // The last block may be partial.
		if v.HasReflinks {
			continue
		}
		data, err := live.DataRanges(d.Range)
		if err != nil {
			return nil, err
		}
		if !d.IsZero {
			r.Space += d.Len() - block.Ranges(data).Total()
		}
		if head != nil {
			_, unprepared, err := head.bits.split(data)
			if err != nil {
				return nil, err
			}
			r.Space += block.Ranges(unprepared).Total()
		}
	}
	return r, nil
}

// Reserve does all that needs space, without changing the volume's contents: it preserves the
// blocks that will be overwritten, and allocates the holes that will be filled. With reflinks, Apply
// still needs space for metadata.
func (r *Revert) Reserve(ctx context.Context) error {
	if err := r.v.prepareRanges(ctx, forRevert, rangesOf(r.differences)); err != nil {
		return err
	}
	return r.v.step("allocate blocks", func() error {
		for _, d := range r.differences {
			if d.IsZero || r.v.HasReflinks {
				continue
			}
			if err := blockfile.Fallocate(r.v.live, 0, d.Range); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
				return err
			}
		}
		return nil
	})
}

// TargetSize returns the size of the target.
func (r *Revert) TargetSize() int64 { return r.target.Size() }

// Apply durably overwrites the blocks that differ, and then sets the size as Truncate does.
func (r *Revert) Apply(ctx context.Context, size int64) error {
	ranges := rangesOf(r.differences)
	if err := r.v.prepareRanges(ctx, forRevert, ranges); err != nil {
		return err
	}
	restore := copyRanges
	if r.v.HasReflinks {
		restore = cloneRanges
		live, err := r.v.Live()
		if err == nil {
			err = r.v.Truncate(max(size, live.Size()))
		}
		if err != nil {
			return err
		}
	}
	for _, group := range batches(ranges, maxBatch) {
		if err := r.v.assertPreserved(group); err != nil {
			return err
		}
		if err := r.v.step("restore blocks", func() error { return restore(ctx, r.v.live, r.target, group) }); err != nil {
			return err
		}
	}
	if err := r.v.Truncate(size); err != nil {
		return err
	}
	return r.v.sync("sync volume", r.v.live)
}

func rangesOf(differences []Difference) (ranges []Range) {
	for _, d := range differences {
		ranges = block.AppendRange(ranges, d.Range)
	}
	return ranges
}

// Truncate sets the size of the live volume, which is durable after the next Cut. No snapshot may
// be larger, and only zeros may be cut off.
func (v *Volume) Truncate(size int64) error {
	name := "grow disk"
	if live, err := v.Live(); err != nil || size == live.Size() {
		return err
	} else if size < live.Size() {
		name = "drop end of disk"
	}
	return v.step(name, func() error { return v.live.Truncate(size) })
}

// maxPending limits the memory of a Writer.
const maxPending = 8 << 20

// Writer applies many disjoint changes to the live volume with few syncs. It skips blocks that are
// equal already, and turns blocks of zeros into holes.
type Writer struct {
	v       *Volume
	pending []Difference
	data    bytes.Buffer // the data of the pending changes that are not zero, in order
	old     []byte
}

// NewWriter returns a Writer for the live volume.
func (v *Volume) NewWriter() *Writer { return &Writer{v: v, old: make([]byte, bufferSize)} }

// Write queues new data for a range within the volume. Nil data stands for zeros.
func (w *Writer) Write(ctx context.Context, r Range, data []byte) error {
	if data == nil {
		used, err := dataRanges(w.v.live, r)
		for _, u := range used {
			w.pending = append(w.pending, Difference{u, true})
		}
		return err
	}
	for piece := range (block.Ranges{r}).Pieces(bufferSize) {
		old := w.old[:piece.Len()]
		if err := readFull(w.v.live, old, piece.Start); err != nil {
			return err
		}
		if err := compareBytes(piece.Start, data[piece.Start-r.Start:piece.End-r.Start], old, w.queue); err != nil {
			return err
		}
	}
	if w.data.Len() < maxPending {
		return nil
	}
	return w.Flush(ctx)
}

func (w *Writer) queue(d Difference, data []byte) error {
	if w.pending = append(w.pending, d); !d.IsZero {
		w.data.Write(data)
	}
	return nil
}

// Flush writes the queued changes. They are durable after the next Cut.
func (w *Writer) Flush(ctx context.Context) error {
	pending := w.pending
	if w.pending = nil; len(pending) == 0 {
		return nil
	}
	defer w.data.Reset()
	ranges := make([]Range, len(pending))
	for i, d := range pending {
		ranges[i] = d.Range
	}
	if err := w.v.prepareRanges(ctx, forReceive, ranges); err != nil {
		return err
	}
	if err := w.v.assertPreserved(ranges); err != nil {
		return err
	}
	return w.v.step("write blocks", func() (err error) {
		for _, d := range pending {
			if d.IsZero {
				err = zero(w.v.live, d.Range)
			} else {
				_, err = w.v.live.WriteAt(w.data.Next(int(d.Len())), d.Start)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
