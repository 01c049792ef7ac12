package archive

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// extents is a sorted list of byte ranges in a file.
type extents []extent

type extent struct{ start, size int64 }

const (
	// minHoleSize is the smallest hole worth recording. maxExtents limits the ranges per file; at
	// the limit, the last range extends to the end of the file.
	minHoleSize = 64 << 10
	maxExtents  = 10_000
)

func findDataExtents(file *os.File, size int64) (extents, error) {
	var all extents
	err := tree.Extents(file, size, func(start, end int64) error {
		last := len(all) - 1
		switch {
		case last >= 0 && start-all[last].start-all[last].size < minHoleSize:
			all[last].size = max(all[last].size, end-all[last].start)
		case len(all) == maxExtents:
			all[last].size = size - all[last].start
		default:
			all = append(all, extent{start, end - start})
		}
		return nil
	}, func() error { return nil })
	return all, err
}

// totalSize returns the sum of the ranges' lengths.
func (e extents) totalSize() (sum int64) {
	for _, one := range e {
		sum += one.size
	}
	return sum
}

// complement returns the ranges of a file of the given size that e does not cover.
func (e extents) complement(size int64) (others extents) {
	end := int64(0)
	for _, one := range append(e[:len(e):len(e)], extent{size, 0}) {
		if one.start > end {
			others = append(others, extent{end, one.start - end})
		}
		end = one.start + one.size
	}
	return others
}

func (e extents) String() string {
	var b strings.Builder
	for i, one := range e {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, "%d+%d", one.start, one.size)
	}
	return b.String()
}

// parseExtents parses a list of ranges, as formatted by extents.String, and a file size. The total
// length of the ranges must equal the data argument.
func parseExtents(text, fileSize string, data int64) (all extents, size int64, err error) {
	size, err = strconv.ParseInt(fileSize, 10, 64)
	if err != nil || size < 0 || size > cairn.MaxSize {
		return nil, 0, fmt.Errorf("size %.40q: %w", fileSize, cairn.ErrCorrupt)
	}
	if all, err = parseRanges(text, size); err != nil {
		return nil, 0, err
	}
	if all.totalSize() != data {
		return nil, 0, fmt.Errorf("file has %d bytes of data, but its entry has %d: %w", all.totalSize(), data, cairn.ErrCorrupt)
	}
	return all, size, nil
}

func parseRanges(text string, size int64) (all extents, err error) {
	end := int64(0)
	for part := range strings.SplitSeq(text, ",") {
		if text == "" || text == noExtents {
			break
		}
		start, length, _ := strings.Cut(part, "+")
		var one extent
		one.start, err = strconv.ParseInt(start, 10, 64)
		if err == nil {
			one.size, err = strconv.ParseInt(length, 10, 64)
		}
		if err != nil || one.start < end || one.size <= 0 || one.size > size-one.start {
			return nil, fmt.Errorf("invalid file range %.40q: %w", part, cairn.ErrCorrupt)
		}
		end = one.start + one.size
		all = append(all, one)
	}
	return all, nil
}

// noExtents encodes an empty list, because a PAX record must not be empty.
const noExtents = "-"

// appendMerged appends a range, and merges it with the last one if they are less than gap bytes
// apart.
func (e extents) appendMerged(next extent, gap int64) extents {
	if last := len(e) - 1; last >= 0 && next.start-e[last].start-e[last].size < gap {
		e[last].size = next.start + next.size - e[last].start
		return e
	}
	return append(e, next)
}

// mergeToLimit merges nearby ranges until at most limit remain.
func (e extents) mergeToLimit(limit int) extents {
	for gap := int64(64 << 10); len(e) > limit; gap *= 2 {
		joined := extents{}
		for _, one := range e {
			joined = joined.appendMerged(one, gap)
		}
		e = joined
	}
	return e
}
