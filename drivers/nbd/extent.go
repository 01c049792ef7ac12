package nbd

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// extent is a range of a device that is either data or a hole. A hole reads as zeros.
type extent struct {
	length int64
	hole   bool
}

// listExtents returns the first extents between offset and end, in order: at least one and at most
// limit. A block device cannot report holes, so it is all data.
func (d *device) listExtents(offset, end int64, limit int) ([]extent, error) {
	if d.snapshot != nil {
		return d.listSnapshotExtents(offset, end, limit)
	}
	var found []extent
	for at := offset; at < end && len(found) < limit; {
		data, err := d.file.Find(at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			data = end // No data follows, so the rest of the range is a hole.
		} else if errors.Is(err, unix.EINVAL) {
			break // Holes are not known.
		} else if err != nil {
			return nil, err
		}
		if data = min(data, end); data > at {
			found, at = append(found, extent{data - at, true}), data
			continue
		}
		hole, err := d.file.Find(at, unix.SEEK_HOLE)
		if errors.Is(err, unix.EINVAL) {
			break
		} else if err != nil {
			return nil, err
		}
		// The range is empty if a hole was punched concurrently.
		if hole = min(hole, end); hole > at {
			found, at = append(found, extent{hole - at, false}), hole
		}
	}
	if len(found) == 0 {
		found = []extent{{end - offset, false}}
	}
	return found, nil
}

func (d *device) listSnapshotExtents(offset, end int64, limit int) (found []extent, err error) {
	data, err := d.snapshot.DataRanges(drivers.Range{Start: offset, End: end})
	if err != nil {
		return nil, err
	}
	for _, r := range data {
		if r.Start > offset {
			found = append(found, extent{r.Start - offset, true})
		}
		found, offset = append(found, extent{r.Len(), false}), r.End
	}
	if end > offset {
		found = append(found, extent{end - offset, true})
	}
	return found[:min(len(found), limit)], nil
}

// zeroRange makes a range read as zeros; see blockfile.File.Zero.
func (d *device) zeroRange(offset, length int64, mayPunch, fast bool) error {
	if err := d.prepare(offset, length); err != nil {
		return err
	}
	return d.file.Zero(offset, length, mayPunch, fast)
}

// trim discards a range as far as the device supports it. It is only a hint, so blocks may stay
// allocated.
func (d *device) trim(offset, length int64) error {
	err := d.prepare(offset, length)
	if err != nil {
		return err
	}
	if d.file.IsBlock {
		// Use discard instead of hole punching, which needs write-zeroes: thin LVM and many disks
		// support only discard.
		const sector = 4096 // the largest sector size of any device
		first, end := (offset+sector-1)/sector*sector, (offset+length)/sector*sector
		if first >= end {
			return nil
		}
		byteRange := [2]uint64{uint64(first), uint64(end - first)}
		err = blockfile.IgnoringEINTR(func() error {
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, d.file.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&byteRange)))
			if errno != 0 {
				return errno
			}
			return nil
		})
	} else {
		err = blockfile.IgnoringEINTR(func() error {
			return unix.Fallocate(int(d.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
		})
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	} else if err != nil {
		return fmt.Errorf("trim: %w", err)
	}
	return nil
}
