package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file stores the verdicts of a resolution in the live volume.

// repair stores the verdicts on the primary and on the members.
func (s *resolution) repair() error {
	for _, r := range s.runs(s.isReplaced) {
		if err := s.repairLocally(r); err != nil {
			return err
		}
	}
	needsSum := func(i int) bool {
		// A sum for a disputed block would decide the next vote.
		isKept := s.verdicts[i].isDisputed && !s.hasWitnesses || s.own[i].State == checksum.Unreadable
		return s.isOpen(s.own[i]) && !s.isReplaced(i) && !isKept && s.offsetOf(i) < s.from.Size()
	}
	for _, r := range s.runs(needsSum) {
		if err := s.p.r.data.SetSums(s.p.ctx, r.Start, s.sumsOf(r)...); err != nil {
			s.p.r.cfg.Logger.Warn("mirror: cannot store the checksums; they stay in memory", "error", err)
		}
	}
	if s.hasWitnesses {
		s.closeVote()
		return nil // Catching up makes them equal.
	}
	for _, v := range s.voters {
		for _, r := range s.runs(func(i int) bool {
			b, isDecided := v.blocks[i], s.isOpen(s.own[i]) || s.own[i].State == checksum.Verified
			isWrong := b.State < checksum.Unknown || b.State != checksum.Verified && b.Actual != s.verdicts[i].sum
			return isWrong && isDecided && !s.isLost(i) && !s.verdicts[i].isDisputed && s.offsetOf(i) < s.p.Size()
		}) {
			v.send(&message{kind: kindRepair, Range: r, payload: s.bytesOf(r)})
		}
	}
	return s.markOnMembers()
}

// markOnMembers returns once the members have marked the lost blocks too. After a crash, an unmarked
// copy would pass for a recent write.
func (s *resolution) markOnMembers() (failure error) {
	var marking []*link
	for _, v := range s.voters {
		lost := s.runs(func(i int) bool {
			state := v.blocks[i].State
			return s.isLost(i) && state != checksum.Unreadable && state != checksum.Verified && s.offsetOf(i) < s.p.Size()
		})
		for _, r := range lost {
			sums := s.sumsOf(r)
			for i, b := range v.blocks[(r.Start-s.Start)/blockSize:][:len(sums)] {
				if b.Expected != checksum.None { // The member may yet read the data that its own sum describes.
					sums[i] = b.Expected | checksum.Lost
				}
			}
			v.send(&message{kind: kindLost, Range: r, payload: checksum.AppendSums(nil, sums...)})
		}
		if len(lost) > 0 {
			marking = append(marking, v.link)
		}
	}
	for _, reply := range s.p.queryAll(marking, message{kind: kindHole}) {
		failure = cmp.Or(failure, reply.err)
	}
	return failure
}

func (s *resolution) repairLocally(r drivers.Range) (err error) {
	p := s.p
	// A witness's block may be another valid version, which is a change and not a repair.
	isChange := s.hasWitnesses && len(s.runs(func(i int) bool { return s.own[i].Expected != s.verdicts[i].sum }).Within(r)) > 0
	if isChange {
		if err := s.awaitSpace(r); err != nil {
			return err
		}
		err = s.announceChange(r)
	}
	if err == nil {
		err = p.r.data.Repair(context.WithoutCancel(p.ctx), s.bytesOf(r), r.Start)
	}
	if err != nil && (isChange || !errors.Is(err, syscall.ENOSPC)) {
		p.failDisk(fmt.Errorf("rewrite damaged data: %w", err))
	}
	if isChange {
		p.adoptions.Add(1)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.adopting = p.adopting.Without(block.Ranges{r})
		return err
	}
	p.r.reportRepair(r, err)
	signal(p.hasWrites) // The end of the era makes the repair durable.
	return nil
}

// awaitSpace waits while the pool is too full to change a range. Ending the term instead would
// discard the verdict, and the next one may lack the witnesses. It leaves other errors to the write.
func (s *resolution) awaitSpace(r drivers.Range) error {
	p := s.p
	for !s.isTakeover && errors.Is(p.r.cfg.Store.Prepare(r.Start, min(r.End, s.from.Size())-r.Start), syscall.ENOSPC) {
		p.r.logDamage("mirror: the pool is too full to replace outvoted blocks; waiting for space", "offset", r.Start)
		if !sleep(p.ctx, p.r.cfg.Timeout) {
			return ErrStopped
		}
	}
	return nil
}

// announceChange passes blocks from a witness to the mirrors, which may have compared them already,
// and stamps them.
func (s *resolution) announceChange(r drivers.Range) error {
	p := s.p
	p.r.logDamage("mirror: replacing blocks that are damaged or were written during a crash", "offset", r.Start, "bytes", r.Len())
	p.r.updateDoubts(0, []doubt{{r, takeoverSeq}})
	p.mu.Lock()
	era := p.era
	p.adopting = block.Union(p.adopting, block.Ranges{r})
	p.r.data.Changes().Add(r)
	for _, l := range p.links {
		if part := (drivers.Range{Start: r.Start, End: min(r.End, l.state.Size)}); l.isLive && part.Len() > 0 {
			l.enqueue(&message{kind: kindWrite, era: era, Range: part, payload: s.bytesOf(part)})
			l.hasLateCopies = l.isAwaited
		}
	}
	p.mu.Unlock()
	return p.r.stamps.stamp(era, drivers.Range{Start: r.Start, End: min(r.End, s.from.Size())})
}

func (r *Replica) reportRepair(blocks drivers.Range, failure error) {
	f := Finding{Outcome: Repaired, Range: blocks}
	if failure != nil {
		r.logDamage("mirror: cannot rewrite damaged data", "offset", blocks.Start, "error", failure)
		f.Outcome = Bypassed
	}
	r.report(f)
}

// sumsOf returns the verdicts for a range as they are stored.
func (s *resolution) sumsOf(r drivers.Range) (sums []checksum.Sum) {
	for i := int((r.Start - s.Start) / blockSize); s.offsetOf(i) < r.End; i++ {
		if sums = append(sums, s.verdicts[i].sum); s.isLost(i) {
			sums[len(sums)-1] |= checksum.Lost
		}
	}
	return sums
}

// confirm makes the sums certain. Each member retains its copy of a disputed block, for a scrub to
// report and an operator to choose from.
func (s *resolution) confirm() error {
	if !s.isConfirming {
		return nil
	}
	for _, v := range s.voters {
		sums := s.sumsOf(s.Range)
		for i, b := range v.blocks {
			if s.verdicts[i].isDisputed && b.State != checksum.Damaged {
				sums[i] = b.Actual
			}
		}
		// A failed extension may have left the primary larger than the mirror.
		if r := checksum.WholeBlocks(drivers.Range{Start: s.Start, End: min(s.End, s.p.Size())}); !s.hasWitnesses && r.Len() > 0 {
			v.send(&message{kind: kindConfirm, Range: r, payload: checksum.AppendSums(nil, sums[:blockCount(r)]...)})
		}
	}
	return s.p.r.data.Confirm(s.p.ctx, s.Range, s.sumsOf(s.Range))
}
