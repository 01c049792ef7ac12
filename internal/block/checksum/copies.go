package checksum

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn/internal/block"
)

var errNoCopy = errors.New("neither copy is readable")

// A conflict is a block whose sum differs between the copies of its page.
type conflict struct {
	offset      int64
	stored      [copies]Sum
	actual      Sum // None if the block is unreadable
	isUncertain bool
}

func (c conflict) matches(nth int) bool { return c.actual != None && c.actual == c.stored[nth]&^Lost }

func (c conflict) hasMark() bool { return (c.stored[0]|c.stored[1])&Lost != 0 }

// readPage reads both copies of a page. Where they differ, the block decides which sum is right.
func (t *table) readPage(ctx context.Context, index int64, uncertain block.Ranges) (sums []Sum, needsRewrite bool, err error) {
	var found [][]Sum
	var isPattern [copies]bool // whether a copy repeats a word, other than that of a lost range
	buf := make([]byte, pageSize)
	for i := range copies {
		if err = t.file.Read(ctx, buf, t.currentLayout().pageOffset(index, i)); err == nil {
			found = append(found, ParseSums(buf[:t.pageSpan/BlockSize*SumSize]))
			isPattern[i] = ParseSums(buf[:SumSize])[0] != None|Lost && bytes.Equal(buf[8:], buf[:pageSize-8])
		}
	}
	if len(found) == 0 {
		return nil, false, fmt.Errorf("%w: %w", errNoCopy, err)
	}
	sums, needsRewrite = found[0], len(found) < copies
	var conflicts []conflict
	for slot, other := range found[len(found)-1] {
		if other == sums[slot] {
			continue
		}
		offset := index*t.pageSpan + int64(slot)*BlockSize
		c := conflict{offset, [copies]Sum{sums[slot], other}, None, uncertain.Contains(offset)}
		if ReadPadded(ctx, t.data, buf, offset) == nil {
			c.actual = Of(buf)
		}
		conflicts = append(conflicts, c)
	}
	if needsRewrite || slices.ContainsFunc(conflicts, func(c conflict) bool { return !c.isUncertain }) {
		t.logger.Warn("checksum: one copy of a page of checksums is damaged; using the other", "offset", index*t.pageSpan)
	}
	mayHideMarks := needsRewrite || slices.ContainsFunc(conflicts, conflict.hasMark)
	dropFalseMarks(conflicts, isPattern)
	var guessed block.Ranges
	for _, c := range conflicts {
		sum, isGuess := t.resolve(c)
		sums[t.slotOf(c.offset)], needsRewrite = sum, needsRewrite || !isGuess
		if isGuess {
			guessed = block.AppendRange(guessed, span(c.offset, BlockSize))
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if mayHideMarks {
		t.hiding = block.Union(t.hiding, block.Ranges{t.pageRange(index)})
	}
	if len(guessed) > 0 {
		t.distrustGuesses(guessed...)
	}
	return sums, needsRewrite, nil
}

// dropFalseMarks ignores the marks of a copy that is noise, in which half of the sums have one.
func dropFalseMarks(conflicts []conflict, isPattern [copies]bool) {
	// A crash can leave either copy stale in any number of recent blocks. But noise also marks many.
	const minNoise = 16
	var marked, wrong [copies]int
	for _, c := range conflicts {
		for nth, sum := range c.stored {
			switch {
			case !c.matches(1 - nth), sum == None|Lost, sum == 0:
			case sum&Lost != 0:
				marked[nth]++
			default:
				wrong[nth]++
			}
		}
	}
	for i := range conflicts {
		for nth := range copies {
			if isPattern[nth] || min(marked[nth], wrong[nth]) >= minNoise {
				conflicts[i].stored[nth] &^= Lost
			}
		}
	}
}

// resolve returns the sum to use for a block. A guess becomes uncertain.
func (t *table) resolve(c conflict) (sum Sum, isGuess bool) {
	first, second := c.stored[0], c.stored[1]
	// A lost block may have old data, which a stale or erased copy describes. So a match counts only
	// in the copy that has the mark.
	mark := (first | second) & Lost
	switch {
	case c.matches(0) && first&Lost == mark, c.matches(1) && second&Lost == mark, c.offset >= t.data.Size():
		return c.actual, false
	case first&^Lost == second&^Lost && !c.isUncertain:
		return first | mark, false
	case first&^Lost == second&^Lost: // A flipped bit must not make a recent write a loss.
		return first &^ Lost, false
	case mark != 0 && c.actual != 0 && (c.matches(0) || c.matches(1)):
		return None, true // A forged mark is as likely as a stale sum, so the replicas must vote.
	case mark != 0:
		return None | Lost, false
	case c.isUncertain: // A crash can separate the two writes.
		return None, false
	case c.actual == None:
		// The error may pass, so retain a sum that the block can match. It is a guess, and
		// must neither outvote other replicas nor cause a rewrite of the other copy.
		return max(first, second), true
	}
	// The block gets no mark, which would outlast a write that is in progress and then fails.
	return None, false
}
