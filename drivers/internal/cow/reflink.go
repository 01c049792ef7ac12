package cow

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// A reflink blocks the writers of its source, so each covers at most this many extents and bytes.
const (
	maxCloneExtents = 32
	maxCloneSize    = 16 << 20
)

// Clone is Copy for a file system with reflinks. The file must have the volume's size. Writers of the
// live volume continue meanwhile.
func Clone(ctx context.Context, to *os.File, from drivers.VolumeReader) error {
	return cloneRanges(ctx, to, from, []Range{{End: from.Size()}})
}

// cloneRanges is like copyRanges, but shares blocks where it can. The file must contain the ranges. A
// power failure leaves their contents undefined.
func cloneRanges(ctx context.Context, to *os.File, from drivers.VolumeReader, ranges []Range) error {
	var fs unix.Statfs_t
	if err := blockfile.Control(to, "statfs", func(fd int) error { return unix.Fstatfs(fd, &fs) }); err != nil {
		return err
	}
	c := cloner{ctx, to, int64(fs.Bsize)}
	for _, r := range ranges {
		within := Range{Start: r.Start, End: max(r.Start, min(r.End, from.Size()))}
		var err error
		switch from := from.(type) {
		case *Snapshot:
			err = c.cloneSnapshot(from, within)
		case File:
			err = c.cloneFile(from.File, within)
		case borrowedFile:
			err = c.cloneFile(from.File.File, within)
		default:
			err = copyRanges(ctx, to, from, []Range{within})
		}
		if err == nil {
			err = zero(to, Range{Start: within.End, End: r.End})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

type cloner struct {
	ctx  context.Context
	to   *os.File
	unit int64 // the block size of the file system
}

// cloneSnapshot locates each piece just before it clones it, so that it rarely has to wait for a block
// that a host has overwritten to reach the disk.
func (c cloner) cloneSnapshot(s *Snapshot, r Range) error {
	return forEachPiece(s.v.live, r, func(piece Range) error {
		return s.locate(piece, func(f *os.File, part Range) error {
			if f == nil {
				return fmt.Errorf("bytes %d to %d of the snapshot: %w", part.Start, part.End, ErrLost)
			}
			return c.cloneFile(f, part)
		})
	})
}

func (c cloner) cloneFile(from *os.File, r Range) error {
	return forEachPiece(from, r, func(piece Range) error {
		if err := c.ctx.Err(); err != nil {
			return err
		}
		rest := block.Ranges{piece}
		if whole := (Range{Start: (piece.Start + c.unit - 1) / c.unit * c.unit, End: piece.End / c.unit * c.unit}); whole.Len() > 0 {
			switch err := reflink(c.to, from, whole); {
			case err == nil:
				rest = rest.Without(block.Ranges{whole})
			case !errors.Is(err, unix.EOPNOTSUPP) && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EXDEV):
				return err
			}
		}
		return copyRanges(c.ctx, c.to, File{from, r.End}, rest)
	})
}

// forEachPiece divides a range of a file into pieces that one reflink may cover. Holes do not count.
func forEachPiece(f *os.File, r Range, visit func(Range) error) error {
	for r.Len() > 0 {
		end := r.End
		if r.Len() > maxCloneExtents*blockSize {
			err := blockfile.Control(f, "fiemap", func(fd int) (err error) {
				end, err = tree.LimitExtents(fd, r.Start, r.End, maxCloneExtents, maxCloneSize)
				return err
			})
			if err != nil {
				return err
			}
		}
		if err := visit(Range{Start: r.Start, End: end}); err != nil {
			return err
		}
		r.Start = end
	}
	return nil
}

func reflink(to, from *os.File, r Range) error {
	return blockfile.Control(from, "reflink from", func(source int) error {
		return blockfile.Control(to, "to", func(fd int) error {
			return unix.IoctlFileCloneRange(fd, &unix.FileCloneRange{
				Src_fd: int64(source), Src_offset: uint64(r.Start), Src_length: uint64(r.Len()), Dest_offset: uint64(r.Start),
			})
		})
	})
}
