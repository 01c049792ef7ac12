package cow

import (
	"errors"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// ErrLost is the error of reading a snapshot's block that could not be preserved, or whose copy is gone.
var ErrLost = fmt.Errorf("has no readable copy: %w", unix.EIO)

// findUnreadable returns the blocks within sorted ranges for which the disk returns EIO.
func findUnreadable(volume drivers.VolumeReader, ranges block.Ranges) (unreadable []Range, err error) {
	data := make([]byte, blockSize)
	for r := range ranges.Pieces(blockSize) {
		if err := readPadded(volume, data, r.Start); errors.Is(err, unix.EIO) {
			unreadable = block.AppendRange(unreadable, r)
		} else if err != nil {
			return nil, err
		}
	}
	return unreadable, nil
}

// findLost returns the lost blocks within sorted ranges that the layer has.
func (l *layer) findLost(ranges []Range) ([]Range, error) {
	if !l.hasLost.Load() {
		return nil, nil
	}
	lost, _, err := l.lost.split(ranges)
	return lost, err
}

// Lost returns the parts of some ranges that are marked as lost, or lie beyond the end of their
// layer's file. It reads no data.
func (s *Snapshot) Lost(ranges block.Ranges) (lost block.Ranges, err error) {
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	if s.layer.isRetired.Load() {
		return nil, nil
	}
	layers, err := s.layers()
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(layers) && len(ranges) > 0; i++ {
		var has block.Ranges
		if has, ranges, err = layers[i].bits.split(ranges); err != nil {
			return nil, err
		} else if len(has) == 0 {
			continue
		}
		marked, err := layers[i].findLost(has)
		if err != nil {
			return nil, err
		}
		var size int64 // A writer grows the file before it sets the bits.
		if info, err := os.Stat(layers[i].path + blocksSuffix); err == nil {
			size = info.Size()
		} else if !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		lost = block.Union(lost, marked, has.Without(block.AppendRange(nil, Range{End: size / blockSize * blockSize})))
	}
	return lost, nil
}

// recordLost durably marks blocks that the layer has, or is about to get, as lost.
func (v *Volume) recordLost(l *layer, lost []Range) error {
	if len(lost) == 0 {
		return nil
	}
	if err := v.step("make map of lost blocks", func() error { return createFile(l.lost.path, os.O_CREATE) }); err != nil {
		return err
	}
	l.hasLost.Store(true)
	return l.lost.add(lost)
}

// recordTruncation marks the blocks as lost that the layer has beyond the size of its file. They
// would read as zeros once the file has grown.
func (v *Volume) recordTruncation(l *layer, size int64) error {
	if l.syncedSize > 0 && size >= l.syncedSize {
		return nil
	}
	l.syncedSize = 0
	lost, err := l.bits.scan(nil, Range{Start: size / blockSize * blockSize, End: math.MaxInt64})
	if err != nil {
		return err
	}
	known, err := l.findLost(lost)
	if lost = block.Ranges(lost).Without(known); err != nil || len(lost) == 0 {
		return err
	}
	v.log.Error("snapshots have lost blocks because a file was truncated", "file", l.path+blocksSuffix, "offset", lost[0].Start, "bytes", block.Ranges(lost).Total())
	return v.recordLost(l, lost)
}

// readOld is readPadded for the old side of a comparison with data. An unreadable block differs, so
// that a revert can replace it, and replication can continue from a base that has lost it.
func readOld(old drivers.VolumeReader, p, data []byte, offset int64) error {
	if err := readPadded(old, p, offset); !errors.Is(err, unix.EIO) {
		return err
	}
	for r := range (block.Ranges{{Start: offset, End: offset + int64(len(p))}}).Pieces(blockSize) {
		at := r.Start - offset
		if err := readPadded(old, p[at:at+r.Len()], r.Start); errors.Is(err, unix.EIO) {
			p[at] = ^data[at]
		} else if err != nil {
			return err
		}
	}
	return nil
}
