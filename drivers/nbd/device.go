package nbd

import (
	"context"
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

// device is the file or block device that backs a volume. All connections share one open file, so
// each sees the others' writes immediately, and a flush covers the writes acknowledged on all of
// them.
type device struct {
	file    *os.File
	isBlock bool // true for a block device, false for a regular file
	// hook, if not nil, preserves blocks for the pool's snapshots before they are changed.
	hook drivers.WriteHook
	// snapshot is set instead of file for a snapshot that only its pool can read.
	snapshot drivers.VolumeReader
	// syncFailed is set after a failed sync. The kernel reports lost writes once and then treats
	// the pages as clean, so every later flush must fail until the device is reopened. qemu-nbd
	// does the same.
	syncFailed atomic.Bool
	// lacksNoWait is set if the device does not support RWF_NOWAIT reads.
	lacksNoWait atomic.Bool
}

// openExportedDevice opens the device of an export, through its pool if that has layers.
func openExportedDevice(ctx context.Context, spec drivers.ExportSpec) (*device, error) {
	if spec.Layers == nil {
		return openDevice(spec.Root, isReadOnly(spec))
	}
	if spec.ID.Snapshot != "" {
		snapshot, err := spec.Layers.OpenVolumeSnapshot(ctx, spec.ID.Replica, spec.ID.Snapshot)
		if err != nil {
			return nil, err
		}
		return &device{snapshot: snapshot}, nil
	}
	hook, err := spec.Layers.OpenWriteHook(ctx, spec.ID.Replica)
	if err != nil {
		return nil, err
	}
	d, err := openDevice(spec.Root, isReadOnly(spec))
	if err != nil {
		return nil, err
	}
	d.hook = hook
	return d, nil
}

// openDevice opens a volume's file or block device. It returns cairn.ErrNotFound if path definitely
// does not exist, and cairn.ErrInUse if this host uses the block device.
func openDevice(path string, readOnly bool) (*device, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", cairn.ErrNotFound, err)
	} else if err != nil {
		return nil, err
	}
	block := info.Mode()&(fs.ModeDevice|fs.ModeCharDevice) == fs.ModeDevice
	if !block && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s: is neither a file nor a block device: %w", path, cairn.ErrInvalid)
	}
	flags := os.O_RDWR
	if readOnly {
		flags = os.O_RDONLY
	} else if block {
		flags |= unix.O_EXCL // With O_EXCL, open fails if the device is mounted or part of another device.
	}
	file, err := os.OpenFile(path, flags, 0)
	if errors.Is(err, unix.EBUSY) {
		return nil, fmt.Errorf("%w: %w", cairn.ErrInUse, err)
	} else if err != nil {
		return nil, err
	}
	return &device{file: file, isBlock: block}, nil
}

// close closes the device without syncing. Flushed writes are already durable, and NBD guarantees
// nothing for the others.
func (d *device) close() {
	if d.snapshot != nil {
		_ = d.snapshot.Close()
		return
	}
	_ = d.file.Close()
}

// errReplaced means that the volume's path refers to a different device than the open one.
var errReplaced = errors.New("the device was replaced")

// exportedSize returns the size in bytes at which the device is exported. If a writable volume has
// grown beyond its previous size, it makes the new size durable first.
func (d *device) exportedSize(spec drivers.ExportSpec, previous int64) (int64, error) {
	if d.snapshot != nil {
		if spec.Size > 0 {
			return min(d.snapshot.Size(), spec.Size), nil
		}
		return d.snapshot.Size(), nil
	}
	opened, err := d.file.Stat()
	if err != nil {
		return 0, err
	}
	if named, err := os.Stat(spec.Root); err != nil {
		return 0, err
	} else if !os.SameFile(opened, named) {
		return 0, errReplaced
	}
	// Seeking is safe, because no other code uses the file offset.
	size, err := d.file.Seek(0, io.SeekEnd)
	switch {
	case err != nil:
		return 0, fmt.Errorf("size: %w", err)
	case size < spec.Size && !isReadOnly(spec):
		return 0, fmt.Errorf("%s has %d bytes, but the volume needs %d: %w", spec.Root, size, spec.Size, cairn.ErrPrecondition)
	case spec.Size > 0:
		size = min(size, spec.Size) // A snapshot may predate a resize of the volume.
	}
	if size > previous && !isReadOnly(spec) {
		if err = d.file.Sync(); err != nil {
			d.syncFailed.Store(true)
		}
	}
	return size, err
}

func (d *device) read(p []byte, offset int64) error {
	var from io.ReaderAt = d.file
	if d.snapshot != nil {
		from = d.snapshot
	}
	_, err := from.ReadAt(p, offset)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("the device is shorter than the volume: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// readCached reads from the page cache without blocking, and reports whether it filled p.
func (d *device) readCached(p []byte, offset int64) bool {
	if d.snapshot != nil || d.lacksNoWait.Load() {
		return false
	}
	n, err := unix.Preadv2(int(d.file.Fd()), [][]byte{p}, offset, unix.RWF_NOWAIT)
	if errors.Is(err, unix.EOPNOTSUPP) {
		d.lacksNoWait.Store(true)
	}
	return err == nil && n == len(p)
}

// prepare must precede every change to a range. It may wait for the disk unless isPrepared is true.
func (d *device) prepare(offset, length int64) error {
	if d.hook == nil {
		return nil
	}
	return d.hook.Prepare(offset, length)
}

func (d *device) isPrepared(offset, length int64) bool {
	return d.hook == nil || d.hook.IsPrepared(offset, length)
}

func (d *device) write(p []byte, offset int64) error {
	if err := d.prepare(offset, int64(len(p))); err != nil {
		return err
	}
	_, err := d.file.WriteAt(p, offset)
	return err
}

// sync makes all writes durable. fdatasync is sufficient: it persists the metadata needed to read
// the data back, including block allocations, and flushes the disk's cache.
func (d *device) sync() error {
	if d.snapshot != nil {
		return nil
	}
	if d.syncFailed.Load() {
		return fmt.Errorf("an earlier flush failed, so earlier writes may be lost: %w", unix.EIO)
	}
	err := ignoringEINTR(func() error { return unix.Fdatasync(int(d.file.Fd())) })
	if err != nil {
		d.syncFailed.Store(true)
		return fmt.Errorf("fdatasync: %w", err)
	}
	return nil
}

// prefetch asks the kernel to read a range into the page cache.
func (d *device) prefetch(offset, length int64) error {
	if d.snapshot != nil {
		return nil
	}
	return ignoringEINTR(func() error { return unix.Fadvise(int(d.file.Fd()), offset, length, unix.FADV_WILLNEED) })
}

// ignoringEINTR repeats a system call until no signal interrupts it.
func ignoringEINTR(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
