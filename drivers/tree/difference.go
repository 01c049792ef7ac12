package tree

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// block is the granularity of comparisons. It matches the usual write size of file systems,
// databases and virtual machines.
const block = 4 << 10

// Difference is a byte range in which a file differs from another.
type Difference struct {
	Start, End int64
	Zero       bool // the range contains only zeros
}

// minExtentQuerySize is the file size from which querying shared extents is cheaper than reading
// the file.
const minExtentQuerySize = 1 << 20

// SameData reports whether two files of the same size have equal contents.
func SameData(ctx context.Context, now, before *os.File, size int64) (bool, error) {
	different := errors.New("different")
	err := Differences(ctx, now, before, size, func(Difference) error { return different })
	if errors.Is(err, different) || errors.Is(err, io.EOF) { // EOF means that the file was truncated concurrently.
		return false, nil
	}
	return err == nil, err
}

// Differences compares the files "now" and "before", and calls the found function for each
// differing range, in order. Ranges consist of whole blocks, except at the end of the file. Data
// beyond the end of the old file is compared with zeros. For large files, ranges that share extents
// or are holes in both files are not read.
func Differences(ctx context.Context, now, before *os.File, size int64, found func(Difference) error) error {
	var shared []Difference
	if size >= minExtentQuerySize {
		var err error
		if shared, err = KnownEqualRanges(now, before, size); err != nil {
			return err
		}
	}
	d := rangeMerger{found: found, left: make([]byte, 128<<10), right: make([]byte, 128<<10)}
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if len(shared) > 0 && shared[0].End <= at {
			shared = shared[1:]
			continue
		}
		end := min(at+int64(len(d.left)), size)
		if len(shared) > 0 {
			if shared[0].Start <= at {
				at = shared[0].End
				continue
			}
			end = min(end, shared[0].Start)
		}
		if err := d.compareRange(now, before, at, end); err != nil {
			return err
		}
		at = end
	}
	return d.flushPendingRange()
}

// KnownEqualRanges returns the sorted ranges that are equal without reading them: shared extents
// and common holes.
func KnownEqualRanges(a, b *os.File, size int64) ([]Difference, error) {
	shared, err := sharedExtents(a, b, size)
	if err != nil {
		return nil, err
	}
	empty, err := commonHoles(a, b, size)
	shared = append(shared, empty...)
	// The ranges do not overlap, so sorting them by start is sufficient.
	slices.SortFunc(shared, func(a, b Difference) int { return cmp.Compare(a.Start, b.Start) })
	return shared, err
}

// rangeMerger merges adjacent differing blocks into ranges.
type rangeMerger struct {
	found       func(Difference) error
	left, right []byte
	pending     Difference // range that may still be extended; empty if there is none
}

func (d *rangeMerger) compareRange(now, before *os.File, start, end int64) error {
	left, right := d.left[:end-start], d.right[:end-start]
	if _, err := now.ReadAt(left, start); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	n, err := before.ReadAt(right, start)
	if err != nil && err != io.EOF {
		return fmt.Errorf("read: %w", err)
	}
	clear(right[n:])
	if bytes.Equal(left, right) {
		return nil
	}
	for at := 0; at < len(left); at += block {
		one := left[at:min(at+block, len(left))]
		if bytes.Equal(one, right[at:at+len(one)]) {
			continue
		}
		from := start + int64(at)
		if err := d.addBlock(Difference{from, from + int64(len(one)), isAllZero(one)}); err != nil {
			return err
		}
	}
	return nil
}

func isAllZero(data []byte) bool { return data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1]) }

func (d *rangeMerger) addBlock(next Difference) error {
	if d.pending.End == next.Start && d.pending.Zero == next.Zero && next.Start > d.pending.Start {
		d.pending.End = next.End
		return nil
	}
	err := d.flushPendingRange()
	d.pending = next
	return err
}

func (d *rangeMerger) flushPendingRange() error {
	if d.pending.End == d.pending.Start {
		return nil
	}
	return d.found(d.pending)
}

// commonHoles returns the sorted ranges that are holes in both files.
func commonHoles(a, b *os.File, size int64) ([]Difference, error) {
	x, err := findHoles(a, size)
	if err != nil || len(x) == 0 {
		return nil, err
	}
	y, err := findHoles(b, size)
	if err != nil {
		return nil, err
	}
	var both []Difference
	for len(x) > 0 && len(y) > 0 {
		start, end := max(x[0].Start, y[0].Start), min(x[0].End, y[0].End)
		if start < end {
			both = append(both, Difference{start, end, true})
		}
		if x[0].End < y[0].End {
			x = x[1:]
		} else {
			y = y[1:]
		}
	}
	return both, nil
}

// findHoles returns the holes in the first size bytes of a file. The range beyond the end of the
// file counts as a hole.
func findHoles(file *os.File, size int64) ([]Difference, error) {
	var all []Difference
	end := int64(0)
	hole := func(start, next int64) {
		if start < next {
			all = append(all, Difference{start, next, true})
		}
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &st); err != nil {
		return nil, fmt.Errorf("stat: %w", err)
	}
	err := Extents(file, min(size, st.Size), func(start, next int64) error {
		hole(end, start)
		end = next
		return nil
	}, func() error { return nil })
	hole(end, size)
	return all, err
}
