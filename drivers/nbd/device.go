package nbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// device is the file or block device that backs a volume. All connections share one open file, so
// each sees the others' writes immediately, and a flush covers the writes acknowledged on all of
// them.
type device struct {
	file blockfile.File
	// primary, if not nil, makes all changes to a synchronous volume. file is then read-only.
	primary drivers.Primary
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
	if spec.Primary != nil {
		file, err := blockfile.Open(spec.Root, true)
		return &device{file: file, primary: spec.Primary}, err
	}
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

func openDevice(path string, readOnly bool) (*device, error) {
	file, err := blockfile.Open(path, readOnly)
	if err != nil {
		return nil, err
	}
	return &device{file: file}, nil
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
	if size > previous && !isReadOnly(spec) && d.primary == nil {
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
	return err == nil && n == len(p) && d.file.CheckLength() == nil
}

// prepare must precede every change to a range. It may wait for the disk unless isPrepared is true.
func (d *device) prepare(offset, length int64) error {
	if d.hook == nil {
		return nil
	}
	if err := d.file.CheckLength(); err != nil { // The snapshot would get zeros for the lost blocks.
		return err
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

// sync makes all writes durable.
func (d *device) sync() error {
	if d.snapshot != nil {
		return nil
	}
	if d.syncFailed.Load() {
		return fmt.Errorf("an earlier flush failed, so earlier writes may be lost: %w", unix.EIO)
	}
	err := d.file.SyncData()
	if err != nil {
		d.syncFailed.Store(true)
	}
	return err
}

// prefetch asks the kernel to read a range into the page cache.
func (d *device) prefetch(offset, length int64) error {
	if d.snapshot != nil {
		return nil
	}
	return blockfile.IgnoringEINTR(func() error { return unix.Fadvise(int(d.file.Fd()), offset, length, unix.FADV_WILLNEED) })
}
