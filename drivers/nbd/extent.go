package nbd

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// extent is a part of a device that holds data, or nothing, which reads as zeros.
type extent struct {
	length int64
	hole   bool
}

// extents says what lies between offset and end, in order, of which it tells the first few: at least one, and at most as many as asked for.
// Of a block device nobody knows: it is all data.
func (d *device) extents(offset, end int64, most int) ([]extent, error) {
	var found []extent
	for at := offset; at < end && len(found) < most && !d.block; {
		data, err := d.seek(at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			data = end // no data follows
		} else if errors.Is(err, unix.EINVAL) {
			break // a file system without holes
		} else if err != nil {
			return nil, err
		}
		if data = min(data, end); data > at {
			found, at = append(found, extent{data - at, true}), data
			continue
		}
		hole, err := d.seek(at, unix.SEEK_HOLE)
		if err != nil {
			return nil, err
		}
		if hole = min(hole, end); hole > at { // else somebody has punched one just now
			found, at = append(found, extent{hole - at, false}), hole
		}
	}
	if len(found) == 0 {
		found = []extent{{end - offset, false}}
	}
	return found, nil
}

func (d *device) seek(offset int64, whence int) (int64, error) {
	for {
		found, err := unix.Seek(int(d.file.Fd()), offset, whence)
		if !errors.Is(err, unix.EINTR) {
			return found, err
		}
	}
}

// errSlow: zeros would take as long as other data.
var errSlow = errors.New("zeros are not faster than data here")

// zero makes a range read as zeros. hole: it may give the blocks back; else they stay, or come, so that later writes find room. fast: errSlow
// if that is no faster than writing.
func (d *device) zero(offset, length int64, hole, fast bool) error {
	modes := []uint32{unix.FALLOC_FL_ZERO_RANGE}
	if hole {
		modes = []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE}
	}
	for _, mode := range modes {
		if d.block && fast && mode == unix.FALLOC_FL_ZERO_RANGE {
			continue // the kernel may write them one by one
		}
		err := retry(func() error { return unix.Fallocate(int(d.file.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, offset, length) })
		// A block device refuses what is not a multiple of its blocks.
		if !errors.Is(err, unix.EOPNOTSUPP) && (!d.block || !errors.Is(err, unix.EINVAL)) {
			return err
		}
	}
	if fast {
		return errSlow
	}
	zeros := make([]byte, min(length, piece))
	for length > 0 {
		n := min(length, int64(len(zeros)))
		if err := d.write(zeros[:n], offset); err != nil {
			return err
		}
		offset, length = offset+n, length-n
	}
	return nil
}

// trim gives blocks back whose data nobody needs, as far as the device can. It is a hint: what cannot be given back stays.
func (d *device) trim(offset, length int64) error {
	var err error
	if d.block {
		// Thin LVM and many disks know how to discard, and not how to write zeros.
		const sector = 4096 // no device has larger ones
		first, end := (offset+sector-1)/sector*sector, (offset+length)/sector*sector
		if first >= end {
			return nil
		}
		what := [2]uint64{uint64(first), uint64(end - first)}
		err = retry(func() error {
			_, _, errno := unix.Syscall(unix.SYS_IOCTL, d.file.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&what)))
			if errno != 0 {
				return errno
			}
			return nil
		})
	} else {
		err = retry(func() error {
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
