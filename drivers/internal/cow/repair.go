package cow

import (
	"errors"
	"fmt"
	"math"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
)

var errMismatch = fmt.Errorf("the block map differs from its copy: %w", cairn.ErrCorrupt)

// withRepair calls use, and again after a repair if use has found damage. The caller holds no lock of m.
func (m *blockMap) withRepair(use func() error) error {
	err := use()
	if m.v.step == nil || !errors.Is(err, errMismatch) && !errors.Is(err, errBadCopy) {
		return err
	}
	if repairErr := m.repair(); repairErr != nil {
		return fmt.Errorf("%w; cannot repair it: %w", err, repairErr)
	}
	return use()
}

// mismatch is a page that has different contents in the map and in its copy.
type mismatch struct {
	index      int64
	bits, copy page
}

// comparison is the result of reading all of a map and of its copy.
type comparison struct {
	mismatches                []mismatch
	mapChecksum, copyChecksum uint64
}

func (m *blockMap) compareWithCopy() (c comparison, _ error) {
	f, err := m.open()
	if err != nil {
		return c, err
	}
	defer f.close()
	if f.bits == nil {
		if err := m.v.step("make missing map", func() error { return createFile(m.path, os.O_CREATE) }); err != nil {
			return c, err
		}
	}
	for piece := range block.Ranges(m.summary.ranges(Range{End: math.MaxInt64}, math.MaxInt64)).Pieces(maxScan) {
		first, pages := piece.Start/pageSpan, make([]byte, piece.Len()/pageSpan*pageSize)
		copies, err := m.readBoth(f, pages, first)
		if err != nil {
			return c, err
		}
		// Damage to a page puts its neighbors on the disk in doubt, even if their copies may only lag.
		for part := range (block.Ranges{piece}).Pieces(summarySpan) {
			var differing []mismatch
			var isDamaged bool
			for index := part.Start / pageSpan; index < part.End/pageSpan; index++ {
				p, other := (*page)(pages[(index-first)*pageSize:]), (*page)(copies[(index-first)*pageSize:])
				c.mapChecksum += p.checksum(index)
				c.copyChecksum += other.checksum(index)
				if *p != *other {
					differing, isDamaged = append(differing, mismatch{index, *p, *other}), isDamaged || !m.agree(p, other)
				}
			}
			if isDamaged {
				c.mismatches = append(c.mismatches, differing...)
			}
		}
	}
	return c, nil
}

// repair makes a map agree with its copy. If it is not certain whether the layer has a block, the layer
// gets it as a lost one. Snapshots then return an error for it, while writers and merges continue.
// DESIGN.md has the cases as a table.
func (m *blockMap) repair() error {
	m.writing.Lock()
	defer m.writing.Unlock()
	if m.isFrozen {
		return nil
	}
	c, err := m.compareWithCopy()
	if errors.Is(err, errBadCopy) {
		return m.discardCopy(err)
	} else if err != nil || len(c.mismatches) == 0 {
		return err
	}
	isSummed, lacksBits := m.summedEnd == allPages, false
	for _, d := range c.mismatches {
		lacksBits = lacksBits || !d.bits.contains(&d.copy)
	}
	switch isCopyIntact := isSummed && c.copyChecksum == m.checksum; {
	case isSummed && c.mapChecksum == m.checksum:
		return m.discardCopy(fmt.Errorf("is damaged: %w", cairn.ErrCorrupt))
	case isCopyIntact && lacksBits:
		return m.restore(c.mismatches)
	default:
		// A map that has only gained bits is not restored, in case a writer without copies has set them.
		return m.giveUp(c.mismatches, isCopyIntact)
	}
}

func (m *blockMap) restore(mismatches []mismatch) error {
	pages := map[int64]*page{}
	for _, d := range mismatches {
		pages[d.index] = &d.copy
	}
	if err := m.writeDurably(pages); err != nil {
		return err
	}
	m.v.log.Warn("restored a damaged block map from its copy", "file", m.path, "pages", len(pages))
	return nil
}

// giveUp marks the blocks of the pages as lost, except for those that both files have. If the copy is
// intact, the blocks that both lack are certain too.
func (m *blockMap) giveUp(mismatches []mismatch, isCopyIntact bool) error {
	pages := map[int64]*page{}
	var lost []Range
	for _, d := range mismatches {
		var doubtful, all page
		for i := range all {
			if all[i] = math.MaxUint8; isCopyIntact {
				all[i] = d.bits[i]
			}
			doubtful[i] = all[i] &^ (d.bits[i] & d.copy[i])
		}
		pages[d.index] = &all
		lost = doubtful.appendSet(lost, Range{Start: d.index * pageSpan, End: (d.index + 1) * pageSpan})
	}
	// The marks come first: without its seal, the map's extra bits would pass for recent ones.
	if m == m.layer.bits {
		if err := m.v.recordLost(m.layer, lost); err != nil {
			return err
		}
	}
	if err := m.unseal(); err != nil {
		return err
	}
	if m.added != nil {
		*m.added = append(*m.added, lost...)
	}
	if err := m.writeDurably(pages); err != nil {
		return err
	}
	m.mu.Lock()
	m.checksum, m.summedEnd = 0, 0
	m.publish(pages)
	m.mu.Unlock()
	m.copyPages(pages)
	m.v.log.Error("snapshots have lost blocks because a block map is damaged", "file", m.path, "offset", mismatches[0].index*pageSpan, "bytes", block.Ranges(lost).Total())
	return nil
}
