package mirror

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// maxPlannedBytes limits what a scrub looks up in the pool at one time.
const maxPlannedBytes = 16 << 30

// snapshotPlan selects the blocks of one replica's snapshot that no earlier part of a scrub has read.
type snapshotPlan struct {
	spec       SnapshotScrub
	from, base *source // base may be nil
	step       int64
	// shared is the last revision that both have passed, or 0 if their records do not tell.
	shared changes.Revision

	// These describe the covered part of the snapshot. Changed has what either has changed since shared.
	covered         drivers.Range
	wanted, changed block.Ranges
}

func (p *snapshotPlan) end() int64 {
	return checksum.WholeBlocks(drivers.Range{End: p.from.Size()}).End
}

func (p *snapshotPlan) pieceAt(at int64) drivers.Range {
	return drivers.Range{Start: at - at%p.step, End: min(at-at%p.step+p.step, p.end())}
}

func (p *snapshotPlan) wholePieces(ranges block.Ranges) (pieces block.Ranges) {
	for _, r := range ranges {
		pieces = block.AppendRange(pieces, drivers.Range{Start: p.pieceAt(r.Start).Start, End: p.pieceAt(r.End - 1).End})
	}
	return pieces
}

// since returns a snapshot's changes in a range, and shortens that to the whole pieces that it covers.
func (p *snapshotPlan) since(ctx context.Context, of *source, after changes.Revision, r *drivers.Range) (block.Ranges, error) {
	found, end, err := of.Changes().Since(ctx, after, *r)
	var total int64
	for _, part := range found {
		if total += part.Len(); total > maxPlannedBytes {
			end = part.End - (total - maxPlannedBytes)
			break
		}
	}
	r.End = p.pieceAt(end - 1).End
	return block.Union(found, block.Ranges{{Start: end, End: r.End}}).Within(*r), err
}

// cover plans a part of the snapshot from the start of a piece.
func (p *snapshotPlan) cover(ctx context.Context, start int64) error {
	rest := drivers.Range{Start: start, End: p.end()}
	if p.from.Changes() == nil {
		p.covered, p.wanted = rest, block.Ranges{rest}
		return nil
	}
	wanted, err := p.since(ctx, p.from, p.shared, &rest)
	if err == nil && p.shared > 0 {
		var reverted block.Ranges // After a revert to an older snapshot, only the base has these changes.
		reverted, err = p.since(ctx, p.base, p.shared, &rest)
		wanted = block.Union(wanted, reverted)
	}
	written := wanted
	if err == nil && p.shared > 0 && p.spec.Sample.Period > 0 {
		written, err = p.since(ctx, p.from, 0, &rest)
	}
	if err != nil {
		return err
	}
	changed := wanted.Within(rest)
	if wanted = changed; p.shared > 0 {
		if p.spec.IsSuspect { // A pool may have copied the neighbors of a change too.
			wanted = p.wholePieces(changed)
		}
		wanted = block.Union(wanted, p.findUnshared(p.base.files[0], block.Ranges{rest}))
	}
	switch {
	case p.spec.SkipsLive:
		wanted = p.withoutLive(ctx, wanted)
	case p.spec.IsSuspect && p.shared == 0 && !hidesHoles(p.from.files[0]):
		wanted = block.Ranges{rest} // Damage may have filled a hole.
	}
	if p.spec.Sample.Period > 0 {
		wanted = block.Union(wanted, p.spec.Sample.of(written, p.step))
	}
	if stored := p.from.files[0].Size(); stored < p.from.Size() { // A truncated end shares nothing.
		wanted = block.Union(wanted, block.Ranges{checksum.WholeBlocks(drivers.Range{Start: stored, End: p.end()})})
	}
	uncertain, _ := p.from.Uncertain()
	p.covered, p.changed, p.wanted = rest, changed, block.Union(wanted, uncertain, block.Ranges{checksum.WholeBlocks(p.spec.Damaged)}).Within(rest)
	return nil
}

// withoutLive removes what the live volume shares. A repair of that is a change too, so the damage that
// it leaves in the snapshot is read.
func (p *snapshotPlan) withoutLive(ctx context.Context, ranges block.Ranges) block.Ranges {
	own, live := p.from.Changes(), p.from.replica.data.Changes()
	shared := changes.LastShared(own, live)
	if shared == 0 {
		return ranges
	}
	changed := block.Union(own.Among(ctx, shared, ranges), live.Among(ctx, shared, ranges))
	return block.Union(changed, p.findUnshared(nil, ranges.Without(changed)))
}

// findUnshared returns the unchanged ranges that the pool stores twice, as far as it tells.
func (p *snapshotPlan) findUnshared(other block.Snapshot, ranges block.Ranges) block.Ranges {
	pool, ok := p.from.files[0].(interface {
		Unshared(block.Snapshot, block.Ranges) (block.Ranges, error)
	})
	if !ok {
		return nil
	}
	unshared, err := pool.Unshared(other, ranges)
	if err != nil { // The reads show what is wrong.
		return ranges
	}
	return unshared
}

// findLost returns the ranges that the pool lacks, as far as it tells.
func (p *snapshotPlan) findLost(ranges block.Ranges) (block.Ranges, error) {
	pool, ok := p.from.files[0].(interface {
		Lost(block.Ranges) (block.Ranges, error)
	})
	if !ok {
		return nil, nil
	}
	return pool.Lost(ranges)
}

// findPiece returns the start of the first piece of a range that may need a check. If there is none, the
// result is at or beyond the range's end.
func (p *snapshotPlan) findPiece(ctx context.Context, at, end int64) (int64, error) {
	for skipped := 0; at < p.end() && (at < end || at < p.covered.End && skipped < maxSkippedPieces); skipped++ {
		if at < p.covered.Start || at >= p.covered.End {
			if err := p.cover(ctx, at); err != nil {
				return 0, err
			}
		}
		next, ok := firstFrom(p.wanted, at)
		if !ok {
			at = p.covered.End
			continue
		}
		next = p.wholePieces(block.Ranges{{Start: next.Start, End: min(next.End, next.Start+maxSkippedHole)}})[0]
		if at = leadingHole(ctx, p.from, next).End; at == next.End {
			skipped += int(next.Len() * maxSkippedPieces / maxSkippedHole)
			continue
		}
		piece := p.pieceAt(at)
		if !p.isRedundant(ctx, piece) {
			return piece.Start, nil
		}
		at = piece.End
	}
	return at, nil
}

func (p *snapshotPlan) isReadAnyway(piece drivers.Range) bool {
	return p.spec.Sample.has(piece.Start/p.step) || piece.Start < p.spec.Damaged.End && p.spec.Damaged.Start < piece.End
}

// isRedundant reports whether the sums show that a wanted piece is shared, or a hidden hole.
func (p *snapshotPlan) isRedundant(ctx context.Context, piece drivers.Range) bool {
	switch spec := p.spec; {
	case p.from.Changes() != nil && p.isReadAnyway(piece):
		return false
	case len(findStored(ctx, p.from, p.from.files[0], piece)) == 0:
		return true
	case p.shared > 0, p.base == nil, piece.End > p.base.Size(), spec.Period > 0 && piece.Start/snapshotWindow%spec.Period == spec.Phase:
		return false
	}
	own, ownErr := p.from.Sums(ctx, piece)
	older, err := p.base.Sums(ctx, piece)
	return ownErr == nil && err == nil && slices.Equal(own, older)
}

// blocksOf returns what to read of a piece whose sums are certain.
func (p *snapshotPlan) blocksOf(ctx context.Context, piece drivers.Range) block.Ranges {
	wanted, data := p.wanted.Within(piece), p.from.files[0]
	if hidesHoles(data) && p.isReadAnyway(piece) {
		return wanted
	}
	return wanted.Intersect(findStored(ctx, p.from, data, piece))
}

// findUnrecorded returns the blocks of a piece whose certain sums differ from those of the base, although
// neither record has a change. Only damage or a bug can cause that.
func (p *snapshotPlan) findUnrecorded(ctx context.Context, piece drivers.Range, sums []checksum.Sum) (found block.Ranges) {
	if p.shared == 0 || piece.End > p.base.Size() {
		return nil
	}
	if len(p.from.Nonzero(ctx, piece).Without(p.changed)) == 0 && !p.isReadAnyway(piece) {
		return nil // In a sparse volume, the base's sums would add much to what is read.
	}
	older, err := storedSums(ctx, p.base, piece)
	if err != nil {
		return nil
	}
	for i, sum := range sums {
		if at := piece.Start + int64(i)*blockSize; sum != older[i] && max(sum, older[i]) < checksum.None && !p.changed.Contains(at) {
			found = block.AppendRange(found, drivers.Range{Start: at, End: at + blockSize})
		}
	}
	return found
}

// storedSums is like Sums, but always returns one for each block.
func storedSums(ctx context.Context, from *source, blocks drivers.Range) ([]checksum.Sum, error) {
	sums, err := from.Sums(ctx, blocks)
	if err != nil || sums == nil {
		sums = make([]checksum.Sum, blockCount(blocks))
	}
	return sums, err
}
