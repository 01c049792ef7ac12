package mirror

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// saveInterval limits the work that a broken link loses.
	saveInterval = 5 * time.Second
	// maxPlannedRanges limits the memory of a pass to 16 MiB.
	maxPlannedRanges = 1 << 20
)

// errSourceObsolete ends a pass whose snapshot was deleted, or whose live volume has a new snapshot.
var errSourceObsolete = errors.New("the source of the comparison is no longer needed")

// A pass makes a mirror equal to one source, from its start to its end.
type pass struct {
	comparison
	catchUp *catchUp
	// stamped has the ranges in which the mirror may differ, as far as the stamps tell.
	stamped block.Ranges
	// position is the offset below which the mirror is equal, and savedAt when it last learned that.
	position int64
	savedAt  time.Time
	// These describe a snapshot, as pointOf does.
	bookmark changes.Bookmark
	except   block.Ranges
}

// newPass returns a pass over a source that differs from the mirror only in changes after an era.
func (c *catchUp) newPass(from *source, size int64, since Era) (*pass, error) {
	p := c.p
	c.send(&message{kind: kindGrow, Range: drivers.Range{End: size}})
	timeout := slowTimeouts * p.r.cfg.Timeout
	if c.peer.IsAsync { // The standby may be far away.
		timeout = syncTimeouts * p.r.cfg.Timeout
	}
	reply, err := c.request(&message{kind: kindStamps, payload: appendStamps(nil, p.r.stamps.all())}, timeout)()
	if err != nil {
		return nil, err
	}
	s := &pass{catchUp: c, savedAt: time.Now()}
	if from.id != "" {
		s.bookmark.Point, s.except = pointOf(c.ctx, from.Changes())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s.stamped = normalize(append(p.r.stamps.changedSince(parseStamps(reply), since, c.state.Size), c.unverified...), c.state.Size)
	s.bookmark.IsTemporary = from.id != "" && from.id == c.mirror.sending
	// A copy stamps its region, so that an interrupted catch-up compares the region again.
	era := c.state.Settled + 1
	s.comparison = comparison{link: c.link, from: from, era: era, timeout: timeout, badSectors: c.badSectors, skipsHoles: true}
	return s, nil
}

// run compares all differences. After an error, a later pass continues from the position.
func (s *pass) run() error {
	err := s.compareAll()
	if err == nil {
		s.position = changes.Everywhere
	}
	if s.from.id != "" {
		remaining := s.catchUp.unverified.Without(block.Ranges{{End: s.position}})
		s.catchUp.unverified = block.Union(remaining, s.stamped.Intersect(s.p.needsVotes(s.from, drivers.Range{End: s.from.Size()})), s.resolved)
	}
	s.save()
	if err != nil {
		return err
	}
	if !s.isRevert {
		// Uncertain sums do not keep a mirror out. The primary tries again after the admission.
		_, _ = s.shareSums(s.from)
	}
	return context.Cause(s.ctx)
}

func (s *pass) compareAll() error {
	s.startProgress()
	differences, err := s.findDifferences()
	if err != nil {
		return err
	}
	var planned block.Ranges
	start := int64(0)
	for d, err := range differences {
		if err != nil {
			return err
		}
		for _, r := range block.Union(d.Ranges, s.catchUp.unverified.Within(drivers.Range{Start: start, End: d.End})).Intersect(s.stamped) {
			planned = block.AppendRange(planned, r)
		}
		rest := s.stamped.Within(drivers.Range{Start: d.End, End: changes.Everywhere}).Total()
		if start = d.End; len(planned) < maxPlannedRanges && rest > 0 {
			continue
		}
		s.catchUp.expect(planned.Total() + rest)
		if err := s.comparison.run(planned); err != nil {
			return err
		}
		planned = nil
	}
	return nil
}

// findDifferences asks the records of both sides. If either has none, only the stamps count.
func (s *pass) findDifferences() (iter.Seq2[changes.Difference, error], error) {
	if own := s.from.Changes(); own != nil && len(s.stamped) > 0 {
		other, err := s.openRecord()
		if err != nil {
			return nil, err
		}
		if other != nil {
			s.advance = s.advanceTo
			return changes.Diff(s.ctx, own, other, checksum.WholeBlocks(drivers.Range{End: s.stamped[len(s.stamped)-1].End})), nil
		}
	}
	s.isMostlyEqual = true
	return func(yield func(changes.Difference, error) bool) {
		yield(changes.Difference{Ranges: s.stamped, End: changes.Everywhere}, nil)
	}, nil
}

// advanceTo notes that the stream has all copies below an offset.
func (s *pass) advanceTo(position int64) error {
	if s.position = position &^ (blockSize - 1); time.Since(s.savedAt) >= s.p.r.cfg.saveInterval {
		s.save()
	}
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	switch {
	case s.from.id == "" && s.isLive:
		s.equalBelow = s.position // A new snapshot saves this.
	case s.from.id == "", !s.bookmark.IsTemporary && !slices.Contains(s.p.snapshots, s.from.id):
		return errSourceObsolete
	}
	return nil
}

// save gives the mirror a bookmark for the part that is equal.
func (s *pass) save() {
	p := s.p
	s.savedAt, s.bookmark.End = time.Now(), s.position
	// The mirror may have received a guess or a lost block, where the source has its own.
	except := block.Union(s.except, s.resolved, p.needsVotes(s.from, drivers.Range{End: s.from.Size()}))
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case s.from.id == "" && s.isLive:
		s.equalBelow = s.position
		p.setBookmark()
	case s.from.id != "" && s.position > 0 && len(except) <= maxExceptions && p.r.data.Changes() != nil:
		s.enqueue(newBookmarkMessage(s.bookmark, except))
	}
}
