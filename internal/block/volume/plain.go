package volume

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
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// A plain volume has no mirrors and no side objects, so its file or device has all its bytes.

// plain is the top layer of a plain volume.
type plain struct {
	blockfile.Snapshotted
	// syncFailure is the first failed sync. The kernel reports lost writes once and then treats
	// the pages as clean, so every later flush must fail. qemu-nbd does the same.
	syncFailure atomic.Pointer[error]
	onFailure   func() // may be nil
}

var errLostWrites = fmt.Errorf("an earlier flush failed, so earlier writes may be lost: %w", unix.EIO)

func (p *plain) Flush(ctx context.Context) error {
	if p.syncFailure.Load() != nil {
		return errLostWrites
	}
	return p.recordSync(p.Device.Flush(ctx))
}

func (p *plain) recordSync(err error) error {
	if err != nil {
		cause := err // Only a failure allocates.
		if p.syncFailure.CompareAndSwap(nil, &cause) && p.onFailure != nil {
			p.onFailure()
		}
	}
	return err
}

// OnFlushFailure has the first failed sync of a plain volume call record before it returns. It must
// precede all I/O.
func (v *Volume) OnFlushFailure(record func()) {
	if v.plain != nil {
		v.plain.onFailure = record
	}
}

// FailFlushes makes all flushes fail, because one has failed before the volume was opened. It must
// precede all uses of Device.
func (v *Volume) FailFlushes(cause error) {
	if v.plain != nil {
		v.plain.syncFailure.Store(&cause)
	} else { // The volume has become synchronous meanwhile.
		v.Device = unflushable{v.Device, cause}
	}
}

type unflushable struct {
	block.Device
	cause error
}

func (unflushable) Flush(context.Context) error { return errLostWrites }

// FlushFailure returns why all flushes fail, or nil. It does not access the disk.
func (v *Volume) FlushFailure() error {
	switch d := v.Device.(type) {
	case unflushable:
		return d.cause
	case *plain:
		if cause := d.syncFailure.Load(); cause != nil {
			return *cause
		}
	}
	return nil
}

// DropCache evicts the cached pages of a plain volume. After a failed flush, lost pages count as
// clean, so a host would read data that the disk lacks.
func (v *Volume) DropCache() error {
	if v.plain == nil {
		return nil
	}
	_ = v.plain.File.SyncData() // Dirty pages cannot be evicted. No client was told that they are durable.
	return dropCache(v.plain.File.File)
}

func dropCache(file *os.File) error {
	return blockfile.Control(file, "fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) })
}

// ReadPlain opens a plain volume, or a snapshot that has a path, for reading.
func ReadPlain(root string) (block.Snapshot, error) {
	d, err := blockfile.OpenDevice(root, true)
	if err != nil {
		return nil, err
	}
	return d, nil
}

// Writer is a volume that a restore or a conversion fills before it has hosts.
type Writer interface {
	block.Device
	io.Closer
}

// WritePlain opens a plain volume that its exporter may have open too. The caller has called
// PrepareWrites.
func WritePlain(root string) (Writer, error) {
	d, err := blockfile.OpenSharedDevice(root)
	if err != nil {
		return nil, err
	}
	return d, nil
}

// PrepareWrites separates a volume from the snapshots that share its blocks, because WritePlain does
// not use the pool's write hook. A new volume has no data, so this copies nothing.
func PrepareWrites(ctx context.Context, pool drivers.Pool, object drivers.Object) error {
	layers, ok := pool.(drivers.LayeredPool)
	if !ok || object.Format != cairn.FormatBlock {
		return nil
	}
	hook, err := layers.OpenWriteHook(ctx, object.ID)
	if err != nil {
		return err
	}
	return hook.Prepare(0, object.Size)
}

// Sync writes the dirty pages of a volume's file or device.
func Sync(root string) error {
	file, err := os.Open(root)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// SyncAfter calls write, and then makes durable what an exporter has meanwhile written to a volume.
// It opens the volume first: Linux reports a writeback error once to each descriptor that was open
// when the error occurred, so a descriptor opened later can miss it.
func SyncAfter(root string, write func() error) error {
	file, err := os.Open(root)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := write(); err != nil {
		return err
	}
	if err := file.Sync(); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return fmt.Errorf("flush: %w", cairn.ErrNoSpace)
	} else if err != nil {
		return fmt.Errorf("flush: %w", errors.Unwrap(err))
	}
	if err := checkSameFile(file, root); err != nil {
		return fmt.Errorf("the volume was removed from its pool meanwhile: %w", err)
	}
	// The kernel's iSCSI target bypasses the page cache, which may still hold an old sector that
	// udev read.
	return dropCache(file)
}
