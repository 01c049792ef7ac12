package nbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/hostio"
)

// device is the stack of layers that backs a volume. All connections share it, so each sees the
// others' writes immediately, and a flush covers the writes acknowledged on all of them.
type device struct {
	hostio.Executor
	bottom block.Snapshot // the open file, or a snapshot that only its pool or primary can read
}

// snapshotOpener is a primary that verifies the reads of its snapshots.
type snapshotOpener interface {
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
}

// ServesPrimary implements drivers.PrimaryServer.
func (*Exporter) ServesPrimary() bool { return true }

// openDevice is stackLayers for a disk that may hang.
func (e *Exporter) openDevice(ctx context.Context, spec drivers.ExportSpec) (*device, error) {
	return runCancelable(ctx, func() (*device, error) { return e.stackLayers(ctx, spec) }, (*device).close)
}

func (e *Exporter) stackLayers(ctx context.Context, spec drivers.ExportSpec) (d *device, err error) {
	d = &device{Executor: hostio.Executor{
		MayServe: func() bool { return e.config.Guard.Check(spec.ID.Replica, spec.Epoch) == nil },
		Threads:  []*semaphore.Weighted{semaphore.NewWeighted(volumeThreads), e.threads},
	}}
	var plain plainVolume
	if spec.Primary != nil {
		// Requests wait while a primary has too few replicas, so they must not hold the node's
		// threads. All primaries share another limit, which one volume's reads must not use up.
		d.Threads, d.Readers = nil, semaphore.NewWeighted(volumeThreads)
	}
	switch {
	case spec.Primary != nil && spec.ID.Snapshot != "":
		primary, ok := spec.Primary.(snapshotOpener)
		if !ok {
			return nil, fmt.Errorf("the primary cannot read snapshots: %w", cairn.ErrNotSupported)
		}
		d.bottom, err = primary.OpenSnapshot(ctx, spec.ID.Snapshot)
		d.Device = readOnly{d.bottom}
		return d, err
	case spec.Primary != nil:
		d.bottom, err = blockfile.OpenDevice(spec.Root, true)
		d.Device = hostio.FromPrimary(spec.Primary, d.bottom)
		return d, err
	case spec.Layers != nil && spec.ID.Snapshot != "":
		snapshot, err := spec.Layers.OpenVolumeSnapshot(ctx, spec.ID.Replica, spec.ID.Snapshot)
		d.bottom = blockfile.PoolSnapshot{VolumeReader: snapshot}
		d.Device = readOnly{d.bottom}
		return d, err
	case spec.Layers != nil:
		if plain.Hook, err = spec.Layers.OpenWriteHook(ctx, spec.ID.Replica); err != nil {
			return nil, err
		}
	}
	plain.Device, err = blockfile.OpenDevice(spec.Root, isReadOnly(spec))
	d.Device, d.bottom = &plain, plain.Device
	return d, err
}

// close closes the device without syncing. Flushed writes are already durable, and NBD guarantees
// nothing for the others.
func (d *device) close() { _ = d.bottom.Close() }

// errReplaced means that the volume's path refers to a different device than the open one.
var errReplaced = errors.New("the device was replaced")

// exportedSize returns the size in bytes at which the device is exported. If a writable volume has
// grown beyond its previous size, it makes the new size durable first.
func (d *device) exportedSize(spec drivers.ExportSpec, previous int64) (int64, error) {
	if file, ok := d.bottom.(*blockfile.Device); ok {
		if err := refreshSize(file, spec.Root); err != nil {
			return 0, err
		}
	}
	size := d.bottom.Size()
	switch {
	case size < spec.Size && (!isReadOnly(spec) || spec.HasExactSize):
		return 0, fmt.Errorf("%s has %d bytes, but the volume needs %d: %w", spec.Root, size, spec.Size, cairn.ErrPrecondition)
	case spec.Size > 0:
		size = min(size, spec.Size) // A snapshot may predate a resize of the volume.
	}
	if plain, ok := d.Device.(*plainVolume); ok && size > previous && !isReadOnly(spec) {
		return size, plain.recordSync(plain.File.Sync())
	}
	return size, nil
}

func refreshSize(d *blockfile.Device, path string) error {
	opened, err := d.File.Stat()
	if err != nil {
		return err
	}
	if named, err := os.Stat(path); err != nil {
		return err
	} else if !os.SameFile(opened, named) {
		return errReplaced
	}
	// Seeking is safe, because no other code uses the file offset.
	size, err := d.File.Seek(0, io.SeekEnd)
	if err != nil {
		return fmt.Errorf("size: %w", err)
	}
	d.SetSize(size)
	return nil
}

// plainVolume is a volume without mirrors.
type plainVolume struct {
	blockfile.Snapshotted
	// syncFailure is the first failed sync. The kernel reports lost writes once and then treats
	// the pages as clean, so every later flush must fail until the device is reopened. qemu-nbd
	// does the same.
	syncFailure atomic.Pointer[error]
}

func (v *plainVolume) Flush(ctx context.Context) error {
	if v.syncFailure.Load() != nil {
		return fmt.Errorf("an earlier flush failed, so earlier writes may be lost: %w", unix.EIO)
	}
	return v.recordSync(v.Device.Flush(ctx))
}

func (v *plainVolume) recordSync(err error) error {
	if err != nil {
		cause := err // Only a failure allocates.
		v.syncFailure.CompareAndSwap(nil, &cause)
	}
	return err
}

type readOnly struct{ block.Reader }

func (readOnly) Write(context.Context, []byte, int64) error      { return unix.EROFS }
func (readOnly) Zero(context.Context, drivers.Range, bool) error { return unix.EROFS }
func (readOnly) Flush(context.Context) error                     { return nil }
