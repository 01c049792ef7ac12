package cow

import (
	"bytes"
	"context"
	"os"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// bufferSize is the most that one read or write transfers.
const bufferSize = 256 << 10

// Difference is a range in which a volume differs from another.
type Difference struct {
	Range
	IsZero bool // The volume has only zeros there.
}

// Compare calls visit, in order, for the blocks within sorted ranges in which a volume differs from
// old. visit also gets the volume's data, which is valid until it returns. Both volumes count as
// zeros beyond their ends, and a nil old is all zeros. An unreadable block of old differs.
func Compare(ctx context.Context, volume, old drivers.VolumeReader, ranges block.Ranges, visit func(Difference, []byte) error) error {
	size := min(bufferSize, ranges.Total())
	data, oldData := make([]byte, size), make([]byte, size)
	// The window bounds the search for data, so that a caller that stops early does little work.
	const window = 1 << 30
	for r := range ranges.Pieces(window) {
		used, err := usedBlocks(r, volume, old)
		if err != nil {
			return err
		}
		for piece := range block.Ranges(used).Pieces(bufferSize) {
			data, oldData := data[:piece.Len()], oldData[:piece.Len()]
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := readPadded(volume, data, piece.Start); err != nil {
				return err
			}
			if err := readOld(old, oldData, data, piece.Start); err != nil {
				return err
			}
			if err := compareBytes(piece.Start, data, oldData, visit); err != nil {
				return err
			}
		}
	}
	return nil
}

// usedBlocks returns the parts of r in which any of the volumes may have data.
func usedBlocks(r Range, volumes ...drivers.VolumeReader) (used []Range, err error) {
	for _, volume := range volumes {
		if volume == nil {
			continue
		}
		data, err := volume.DataRanges(r)
		if err != nil {
			return nil, err
		}
		for _, d := range data {
			d = wholeBlocks(d)
			used = append(used, Range{Start: max(d.Start, r.Start), End: min(d.End, r.End)})
		}
	}
	return block.Union(used), nil
}

// readPadded fills p from a volume, which may be nil, and with zeros beyond its end.
func readPadded(volume drivers.VolumeReader, p []byte, offset int64) error {
	if volume == nil || offset >= volume.Size() {
		clear(p)
		return nil
	}
	n := min(int64(len(p)), volume.Size()-offset)
	clear(p[n:])
	return readFull(volume, p[:n], offset)
}

// compareBytes is Compare for two equally long slices that start at offset.
func compareBytes(offset int64, data, old []byte, visit func(Difference, []byte) error) error {
	var zeros [blockSize]byte
	var run Difference
	flush := func() error {
		if run.Len() == 0 {
			return nil
		}
		return visit(run, data[run.Start-offset:run.End-offset])
	}
	for piece := range (block.Ranges{{Start: offset, End: offset + int64(len(data))}}).Pieces(blockSize) {
		part := data[piece.Start-offset : piece.End-offset]
		if bytes.Equal(part, old[piece.Start-offset:piece.End-offset]) {
			continue
		}
		isZero := bytes.Equal(part, zeros[:len(part)])
		if run.Len() > 0 && run.End == piece.Start && run.IsZero == isZero {
			run.End = piece.End
			continue
		}
		if err := flush(); err != nil {
			return err
		}
		run = Difference{piece, isZero}
	}
	return flush()
}

// Differences returns all results of Compare, with adjacent ones joined.
func Differences(ctx context.Context, volume, old drivers.VolumeReader, ranges []Range) (all []Difference, err error) {
	err = Compare(ctx, volume, old, ranges, func(d Difference, _ []byte) error {
		if last := len(all) - 1; last >= 0 && all[last].End == d.Start && all[last].IsZero == d.IsZero {
			all[last].End = d.End
		} else {
			all = append(all, d)
		}
		return nil
	})
	return all, err
}

// Copy makes an empty file a sparse copy of a volume. It does not sync the file.
func Copy(ctx context.Context, to *os.File, from drivers.VolumeReader) error {
	return copyRanges(ctx, to, from, []Range{{End: from.Size()}})
}

// copyRanges makes a file equal to a volume within sorted ranges, and at least long enough to
// contain them. Blocks of zeros become holes. A block that is already equal stays so at every
// moment, even if power fails.
func copyRanges(ctx context.Context, to *os.File, from drivers.VolumeReader, ranges []Range) error {
	info, err := to.Stat()
	if err != nil || len(ranges) == 0 {
		return err
	}
	if end := ranges[len(ranges)-1].End; info.Size() < end {
		if err := to.Truncate(end); err != nil {
			return err
		}
	}
	for _, r := range ranges {
		rest := r
		err := Compare(ctx, from, nil, []Range{r}, func(d Difference, data []byte) error {
			if err := zero(to, Range{Start: rest.Start, End: d.Start}); err != nil {
				return err
			}
			rest.Start = d.End
			_, err := to.WriteAt(data, d.Start)
			return err
		})
		if err == nil {
			err = zero(to, rest)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
