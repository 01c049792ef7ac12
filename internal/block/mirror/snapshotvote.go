package mirror

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// The sums of a snapshot are never confirmed. Where they are uncertain or missing, only the other
// replicas can verify its data and its holes.

// needsVotes returns the parts of a range that a snapshot's sums do not verify.
func (p *Primary) needsVotes(from *source, r drivers.Range) block.Ranges {
	if from.id == "" || !p.r.data.HasSums() {
		return nil
	}
	uncertain, _ := from.Uncertain()
	return uncertain.Within(r)
}

// wasVerifiable reports whether a snapshot has had sums or voters. Otherwise it is from before the
// volume had either, and unverified reads are no sign of a fault.
func (p *Primary) wasVerifiable(from *source) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasVoter := func(peer Peer) bool { return peer.IsMember || peer.IsEligible || peer.WasMember }
	return from.hasLostSums || slices.Contains(p.set.Snapshots, from.id) && slices.ContainsFunc(p.set.Peers, wasVoter)
}

// Extents includes the unverified holes in which a voter has data.
func (s snapshotReader) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	data, err := s.Reader.Extents(ctx, r)
	if err != nil {
		return nil, err
	}
	return s.p.addExtentsOfVoters(ctx, s.source, data, s.p.needsVotes(s.source, r))
}

// addExtentsOfVoters adds to a source's data the unverified holes that the voters do not share. It
// leaves a voter's failure to the read that follows.
func (p *Primary) addExtentsOfVoters(ctx context.Context, from *source, data, unverified block.Ranges) (block.Ranges, error) {
	holes := unverified.Without(data)
	if len(holes) == 0 {
		return data, nil
	}
	s := &resolution{p: p, from: from}
	voters, err := s.chooseVoters()
	if err != nil {
		return block.Union(data, holes), nil
	}
	var found []drivers.Range
	r := drivers.Range{Start: holes[0].Start, End: holes[len(holes)-1].End}
	for part := range (block.Ranges{checksum.WholeBlocks(r)}).Pieces(sumsWindow) {
		if ctx.Err() != nil || len(holes.Within(part)) == 0 {
			continue
		}
		areAllMislabeled := from.IsMislabeled(from.id)
		for _, a := range p.queryAll(voters, message{kind: kindExtents, Range: part, payload: []byte(s.votedVersion())}) {
			if len(a.payload) == 0 {
				found = append(found, part)
			} else if a.payload[0] != hasWrongLabel {
				found, areAllMislabeled = append(found, block.DecodeRanges(a.payload[1:])...), false
			}
		}
		if areAllMislabeled {
			found = append(found, part)
		}
	}
	if p.ctx.Err() != nil { // It had no voters left.
		return nil, ErrStopped
	}
	return block.Union(data, block.Union(found).Within(r)), ctx.Err()
}

// CheckRevert returns an error if a revert to a snapshot would spread damage that only a vote can
// detect. The mirrors copy the result of a revert, so they cannot outvote it afterwards.
func (p *Primary) CheckRevert(ctx context.Context, id cairn.SnapshotID) error {
	if !p.r.data.HasSums() {
		return nil
	}
	from, err := p.r.openSource(ctx, id)
	if err != nil {
		return err
	}
	defer from.Close()
	if from.IsMislabeled(id) {
		return errors.New("the primary's copy of the snapshot is damaged; promote another replica first")
	}
	affected, err := p.findAffected(ctx, from)
	if err != nil {
		return err
	}
	for window := range affected.Pieces(sumsWindow) {
		if p.hasAgreedSums(ctx, from, window) {
			continue
		}
		data, err := p.addExtentsOfVoters(ctx, from, extentsOrAll(ctx, from, window), block.Ranges{window})
		if err != nil {
			return err
		}
		for piece := range (block.Ranges{window}).Pieces(maxCompareSize) {
			if len(data.Within(piece)) == 0 {
				continue
			}
			if err := p.checkNotOutvoted(ctx, from, checksum.WholeBlocks(piece)); err != nil {
				return err
			}
		}
	}
	return nil
}

// findAffected returns the blocks whose data or sums a revert may change. It joins those that are close,
// because each range costs a query.
func (p *Primary) findAffected(ctx context.Context, from *source) (affected block.Ranges, _ error) {
	const maxGap = 16 << 20
	all := checksum.WholeBlocks(drivers.Range{End: from.Size()})
	old, live := from.Changes(), p.r.data.Changes()
	if old == nil || live == nil {
		return block.Ranges{all}, nil
	}
	for d, err := range changes.Diff(ctx, old, live, all) {
		if err != nil {
			return nil, err
		}
		for _, r := range d.Ranges {
			if n := len(affected); n > 0 && r.Start-affected[n-1].End <= maxGap {
				r.Start = affected[n-1].End
			}
			affected = block.AppendRange(affected, r)
		}
	}
	return block.Union(affected, p.needsVotes(from, all)), nil
}

// digestSums returns a hash of the sums of whole blocks, or nil if any is in doubt or unreadable.
func digestSums(ctx context.Context, from *source, r drivers.Range) []byte {
	if r.End > checksum.WholeBlocks(drivers.Range{End: from.Size()}).End {
		return nil
	}
	sums, err := from.Sums(ctx, r)
	if err != nil {
		return nil
	}
	digest := sha256.Sum256(bytes.TrimRight(checksum.AppendSums(nil, sums...), "\x00"))
	return digest[:]
}

// hasAgreedSums reports whether all voters have the primary's sums for a part of a snapshot. Damage to
// the pool's record of a snapshot can replace both copies of a sum by those of another version.
func (p *Primary) hasAgreedSums(ctx context.Context, from *source, r drivers.Range) bool {
	own := digestSums(ctx, from, r)
	voters, err := (&resolution{p: p, from: from}).chooseVoters()
	if own == nil || err != nil {
		return false
	}
	answers := p.queryAll(voters, message{kind: kindDigest, Range: r, payload: []byte(from.id)})
	return !slices.ContainsFunc(answers, func(a answer) bool { return !bytes.Equal(a.payload, own) })
}

func (p *Primary) checkNotOutvoted(ctx context.Context, from *source, r drivers.Range) error {
	p.awaitEjections(ctx)
	o := &op{kind: opCopy, isInternal: true}
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	defer p.release(o)
	s := &resolution{p: p, from: from, Range: r, data: make([]byte, r.Len()), lost: make(lostBlocks), doubtsSums: true}
	if err := s.run(); err != nil && (!errors.Is(err, cairn.ErrCorrupt) || s.verdicts == nil) {
		return err
	}
	if bad := s.runs(s.isOutvoted); len(bad) > 0 {
		return fmt.Errorf("bytes %d-%d: are damaged in the primary's copy; promote another replica first", bad[0].Start, bad[0].End-1)
	}
	if tied := s.runs(func(i int) bool { return s.verdicts[i].isDisputed }); len(tied) > 0 {
		return fmt.Errorf("bytes %d-%d: differ between the replicas, and no copy has a majority; "+
			"wait for any missing mirror, or clone the snapshot and check the clone", tied[0].Start, tied[0].End-1)
	}
	return ctx.Err()
}

// isOutvoted reports whether only the voters know that the primary's block or its sum is wrong. Wrong
// data with the right sum is harmless, because it is repaired after a revert.
func (s *resolution) isOutvoted(i int) bool {
	own := s.own[i]
	if s.isLost(i) {
		return own.State >= checksum.Unknown
	}
	return own.Expected != s.verdicts[i].sum && (s.isReplaced(i) || own.State == checksum.Damaged)
}
