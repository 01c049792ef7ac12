package mirror

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"sort"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// This file finds the stored blocks of a version, also if its pool hides the holes.

// SamplePeriod is the usual Period of a Sample.
const SamplePeriod = 16

// Sample selects about every Period-th piece, or none if that is 0. Each Seed selects other ones.
type Sample struct{ Period, Seed uint64 }

func (s Sample) has(piece int64) bool {
	return s.Period > 0 && xxhash.Sum64(binary.BigEndian.AppendUint64(nil, s.Seed<<32^uint64(piece)))%s.Period == 0
}

func (s Sample) of(ranges block.Ranges, step int64) (selected block.Ranges) {
	for piece := range ranges.Pieces(step) {
		if s.has(piece.Start / step) {
			selected = block.AppendRange(selected, piece)
		}
	}
	return selected
}

func hidesHoles(data block.Reader) bool {
	device, ok := data.(interface{ HidesHoles() bool })
	return ok && device.HidesHoles()
}

// firstFrom returns the first part of a set that is not below an offset.
func firstFrom(ranges block.Ranges, at int64) (_ drivers.Range, ok bool) {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].End > at })
	if i == len(ranges) {
		return drivers.Range{}, false
	}
	return drivers.Range{Start: max(at, ranges[i].Start), End: ranges[i].End}, true
}

// findStored returns the blocks of a piece that have data, or should have.
func findStored(ctx context.Context, from *source, data block.Reader, piece drivers.Range) (found block.Ranges) {
	if from.Changes() == nil {
		return block.Ranges{piece}
	}
	for _, r := range from.Nonzero(ctx, piece) {
		if last := len(found) - 1; last >= 0 && r.Start-found[last].End < changes.UnitSize/2 {
			r.Start = found[last].End // A small gap is not worth another request.
		}
		found = block.AppendRange(found, r)
	}
	if hidesHoles(data) {
		return found
	}
	// A file reports only the first hole of a small range, so each gap needs its own search.
	for _, gap := range (block.Ranges{piece}).Without(found).Within(drivers.Range{End: data.Size()}) {
		found = normalize(append(found, extentsOrAll(ctx, data, gap)...), piece.End)
	}
	return found
}

// writtenUnits caches where the live volume has ever been written. Only the step in progress uses it.
type writtenUnits struct {
	covered drivers.Range
	ranges  block.Ranges
	zeros   Sample // written zeros may be stored, but are more often trimmed
}

// findLiveData returns what to read of a step, and the offset of the first data from its start.
func (r *Replica) findLiveData(ctx context.Context, part drivers.Range, readsHoles bool) (_ block.Ranges, next int64, _ error) {
	store := r.cfg.Store
	switch isHidden := hidesHoles(store); {
	case isHidden && (readsHoles || r.data.Changes() == nil || part.Len() == 0):
		return block.AppendRange(nil, part), part.Start, nil
	case isHidden:
		return r.findHiddenData(ctx, part)
	}
	next = leadingHole(ctx, r.data, drivers.Range{Start: part.Start, End: min(store.Size(), part.Start+maxSkippedHole)}).End
	if next >= part.End {
		return nil, next, nil
	}
	return findStored(ctx, r.live(), store, part), next, nil
}

func (r *Replica) findHiddenData(ctx context.Context, part drivers.Range) (_ block.Ranges, next int64, _ error) {
	w, store, step := &r.scrubbing.written, r.cfg.Store, r.cfg.scrubStep
	if part.Start == 0 || part.Start < w.covered.Start || part.End > w.covered.End {
		ranges, end, err := r.data.Changes().Since(ctx, 0, drivers.Range{Start: part.Start, End: store.Size()})
		if err != nil {
			return nil, 0, err
		}
		*w = writtenUnits{drivers.Range{End: end}, ranges, Sample{SamplePeriod, rand.Uint64()}}
	}
	w.covered.Start = part.Start
	// The cache may lack recent writes. If that makes the members differ, the primary has all read.
	dataIn := func(piece drivers.Range) block.Ranges {
		return block.Union(findStored(ctx, r.live(), store, piece), w.zeros.of(w.ranges.Within(piece), step))
	}
	if len(w.ranges.Within(part)) > 0 {
		if found := dataIn(part); len(found) > 0 {
			return found, part.Start, nil
		}
	}
	next = part.End
	for range maxSkippedPieces {
		piece, ok := firstFrom(w.ranges, next)
		if !ok {
			return nil, max(next, w.covered.End), nil
		}
		if piece.End = min(piece.End, piece.Start+step); len(dataIn(piece)) > 0 {
			return nil, piece.Start, nil
		}
		next = piece.End
	}
	return nil, next, nil
}
