// Package blockfile opens and zeroes the file or block device that holds a volume.
package blockfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// File is an open file or block device.
type File struct {
	*os.File
	IsBlock bool
}

// Open opens a volume's file or block device. It returns cairn.ErrNotFound if path definitely does
// not exist, and cairn.ErrInUse if this host uses the block device.
func Open(path string, readOnly bool) (File, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return File{}, fmt.Errorf("%w: %w", cairn.ErrNotFound, err)
	} else if err != nil {
		return File{}, err
	}
	block := info.Mode()&(fs.ModeDevice|fs.ModeCharDevice) == fs.ModeDevice
	if !block && !info.Mode().IsRegular() {
		return File{}, fmt.Errorf("%s: is neither a file nor a block device: %w", path, cairn.ErrInvalid)
	}
	flags := os.O_RDWR
	if readOnly {
		flags = os.O_RDONLY
	} else if block {
		flags |= unix.O_EXCL // With O_EXCL, open fails if the device is mounted or part of another device.
	}
	file, err := os.OpenFile(path, flags, 0)
	if errors.Is(err, unix.EBUSY) {
		return File{}, fmt.Errorf("%w: %w", cairn.ErrInUse, err)
	} else if err != nil {
		return File{}, err
	}
	return File{file, block}, nil
}

// maxWriteSize limits one system call. Linux 6.16 and later cache a write in a folio of its size,
// and each small write to that folio then visits all of its blocks.
const maxWriteSize = 128 << 10

// WriteAt implements io.WriterAt.
func (f File) WriteAt(p []byte, offset int64) (written int, err error) {
	for written < len(p) && err == nil {
		at := offset + int64(written)
		var n int
		n, err = f.File.WriteAt(p[written:min(len(p), written+int(maxWriteSize-at%maxWriteSize))], at)
		written += n
	}
	return written, err
}

// SyncData makes all writes durable. fdatasync is sufficient: it persists the metadata needed to
// read the data back, including block allocations, and flushes the disk's cache.
func (f File) SyncData() error {
	if err := IgnoringEINTR(func() error { return unix.Fdatasync(int(f.Fd())) }); err != nil {
		return fmt.Errorf("fdatasync: %w", err)
	}
	return nil
}

// Find returns the offset of the next data or hole, for unix.SEEK_DATA or unix.SEEK_HOLE.
func (f File) Find(offset int64, whence int) (found int64, err error) {
	err = IgnoringEINTR(func() error {
		found, err = unix.Seek(int(f.Fd()), offset, whence)
		return err
	})
	return found, err
}

// ErrSlowZero means that zeroing a range would be no faster than writing it.
var ErrSlowZero = errors.New("zeros are not faster than data here")

// Zero makes a range read as zeros. If mayPunch is set, it may deallocate the blocks. Otherwise the
// blocks end up allocated, so that later writes cannot run out of space. If fast is set, it returns
// ErrSlowZero instead of falling back to writing zeros.
func (f File) Zero(offset, length int64, mayPunch, fast bool) error {
	modes := []uint32{unix.FALLOC_FL_ZERO_RANGE}
	if mayPunch {
		modes = []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE}
	}
	for _, mode := range modes {
		if f.IsBlock && fast && mode == unix.FALLOC_FL_ZERO_RANGE {
			// Skip ZERO_RANGE for a fast zero on a block device, where the kernel may fall back to
			// writing zeros.
			continue
		}
		err := IgnoringEINTR(func() error { return unix.Fallocate(int(f.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, offset, length) })
		// A block device returns EINVAL for a range that is not block-aligned.
		if !errors.Is(err, unix.EOPNOTSUPP) && (!f.IsBlock || !errors.Is(err, unix.EINVAL)) {
			return err
		}
	}
	if fast {
		return ErrSlowZero
	}
	zeros := make([]byte, min(length, 64<<10))
	for length > 0 {
		n := min(length, int64(len(zeros)))
		if _, err := f.WriteAt(zeros[:n], offset); err != nil {
			return err
		}
		offset, length = offset+n, length-n
	}
	return nil
}

// IgnoringEINTR repeats a system call until no signal interrupts it.
func IgnoringEINTR(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
