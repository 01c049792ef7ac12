// Package blockfile has the lowest layers of a volume: its file or block device, and its snapshots.
package blockfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// File is an open file or block device. A volume never shrinks, so all I/O returns cairn.ErrCorrupt
// while the file is shorter than it has been.
type File struct {
	*os.File
	IsBlock bool
	// hasHoles is set if SEEK_DATA can be used.
	hasHoles  bool
	fsType    int64
	maxLength *atomic.Int64
}

// Open opens a volume's file or block device. It returns cairn.ErrNotFound if path definitely does
// not exist, and cairn.ErrInUse if this host uses the block device.
func Open(path string, readOnly bool) (File, error) { return open(path, readOnly, !readOnly) }

func open(path string, readOnly, isExclusive bool) (File, error) {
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
	}
	if block && isExclusive {
		flags |= unix.O_EXCL // With O_EXCL, open fails if the device is mounted or part of another device.
	}
	file, err := os.OpenFile(path, flags, 0)
	if errors.Is(err, unix.EBUSY) {
		return File{}, fmt.Errorf("%w: %w", cairn.ErrInUse, err)
	} else if err != nil {
		return File{}, err
	}
	var system unix.Statfs_t
	if err := Control(file, "statfs", func(fd int) error { return unix.Fstatfs(fd, &system) }); err != nil {
		return File{}, errors.Join(err, file.Close())
	}
	return newFile(file, block, info.Size(), system), nil
}

func newFile(file *os.File, block bool, length int64, system unix.Statfs_t) File {
	// In a file with recent writes, OpenZFS blocks all writers during SEEK_DATA until the pool has
	// committed. Before 2.1.14 and 2.2.2, it can also report new data as a hole.
	isWritableZFS := system.Type == ZFSMagic && system.Flags&unix.ST_RDONLY == 0
	f := File{File: file, IsBlock: block, hasHoles: !block && !isWritableZFS, fsType: system.Type, maxLength: new(atomic.Int64)}
	f.maxLength.Store(length)
	return f
}

// ZFSMagic is the type that statfs reports for ZFS.
const ZFSMagic = 0x2fc12fc1

// CheckLength returns cairn.ErrCorrupt if the file has been truncated. A write beyond its new end
// would turn the lost data into a hole. Callers that extend the file call it before and afterwards.
func (f File) CheckLength() error {
	if f.IsBlock {
		return nil
	}
	known := f.maxLength.Load()
	length, err := f.Seek(0, io.SeekEnd)
	switch {
	case err != nil:
		return err
	case length < known:
		return fmt.Errorf("the volume's file was truncated from %d to %d bytes: %w", known, length, cairn.ErrCorrupt)
	case length > known:
		f.maxLength.CompareAndSwap(known, length)
	}
	return nil
}

// ReadAt implements io.ReaderAt.
func (f File) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	// A write that raced with the truncation may have created a hole, which reads without an error.
	if err := f.CheckLength(); err != nil {
		return 0, err
	}
	return n, err
}

// maxWriteSize limits one system call. Linux 6.16 and later cache a write in a folio of its size,
// and each small write to that folio then visits all of its blocks.
const maxWriteSize = 128 << 10

// WriteAt implements io.WriterAt.
func (f File) WriteAt(p []byte, offset int64) (written int, err error) {
	err = f.CheckLength()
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
	if err := Control(f.File, "fdatasync", unix.Fdatasync); err != nil {
		return err
	}
	return f.CheckLength()
}

// ErrSlowZero means that zeroing a range would be no faster than writing it.
var ErrSlowZero = errors.New("zeros are not faster than data here")

// Zero makes a range read as zeros. If mayPunch is set, it may deallocate the blocks. Otherwise the
// blocks end up allocated, so that later writes cannot run out of space. If fast is set, it returns
// ErrSlowZero and changes nothing, instead of falling back to writing zeros.
func (f File) Zero(offset, length int64, mayPunch, fast bool) error {
	if err := f.CheckLength(); err != nil {
		return err
	}
	// The kernel drops a device's cached range, with its unflushed writes, even if it then rejects
	// the call. So an attempt must be completed, at any speed.
	if f.IsBlock && fast && (!mayPunch || !f.canOffloadZeros()) {
		return ErrSlowZero
	}
	modes := []uint32{unix.FALLOC_FL_ZERO_RANGE}
	if mayPunch {
		modes = []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE}
	}
	for _, mode := range modes {
		err := Fallocate(f.File, mode, drivers.Range{Start: offset, End: offset + length})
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

// canOffloadZeros reports whether a block device is known to have a command that writes zeros.
func (f File) canOffloadZeros() bool {
	limit, err := f.readQueueLimit("write_zeroes_max_bytes")
	return err == nil && limit != 0
}

func (f File) readQueueLimit(name string) (limit int64, err error) {
	st, err := f.fstat()
	if err != nil {
		return 0, err
	}
	text, err := os.ReadFile(sysfsDevice(st.Rdev) + "/queue/" + name)
	if err == nil {
		_, err = fmt.Sscan(string(text), &limit)
	}
	return limit, err
}

func (f File) fstat() (st unix.Stat_t, err error) {
	err = Control(f.File, "fstat", func(fd int) error { return unix.Fstat(fd, &st) })
	return st, err
}

// Statx returns the attributes that mask selects.
func (f File) Statx(mask int) (st unix.Statx_t, err error) {
	err = Control(f.File, "statx", func(fd int) error { return unix.Statx(fd, "", unix.AT_EMPTY_PATH, mask, &st) })
	return st, err
}

// IgnoringEINTR repeats a system call until no signal interrupts it.
func IgnoringEINTR(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
