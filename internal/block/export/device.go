package export

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/hostio"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// device is the stack of layers that backs a volume. All sessions share it, so each sees the
// others' writes immediately, and a flush covers the writes acknowledged on all of them.
type device struct {
	hostio.Executor
	layers *blockvolume.Volume
}

// ServesPrimary implements drivers.PrimaryServer.
func (*Table) ServesPrimary() bool { return true }

// openDevice returns when ctx is done, even if the disk hangs.
func (t *Table) openDevice(ctx context.Context, v *Volume, spec drivers.ExportSpec) (*device, error) {
	layers, err := runCancelable(ctx, func() (*blockvolume.Volume, error) { return v.openLayers(ctx, spec) }, func(late *blockvolume.Volume) { _ = late.Close() })
	if err != nil {
		return nil, err
	}
	d := &device{layers: layers, Executor: hostio.Executor{
		Device:   layers.Device,
		Limiter:  v.limiter,
		MayServe: func() bool { return t.config.Guard.Check(spec.ID.Replica, spec.Epoch) == nil },
		Threads:  []*semaphore.Weighted{semaphore.NewWeighted(VolumeThreads), t.threads},
	}}
	if spec.Primary != nil {
		// Requests wait while a primary has too few replicas, so they must not hold the node's
		// threads. All primaries share another limit, which one volume's reads must not use up.
		d.Threads, d.Readers = nil, semaphore.NewWeighted(VolumeThreads)
	}
	return d, nil
}

func (v *Volume) openLayers(ctx context.Context, spec drivers.ExportSpec) (*blockvolume.Volume, error) {
	layers, err := blockvolume.Open(ctx, spec)
	if err != nil {
		return nil, err
	}
	if err := v.failureFile.applyTo(layers, spec); err != nil {
		return nil, errors.Join(fmt.Errorf("record of a failed flush: %w", err), layers.Close())
	}
	layers.OnFlushFailure(func() { v.storeFlushFailure(layers) })
	return layers, nil
}

// close closes the device without syncing. Flushed writes are already durable, and no protocol guarantees
// anything for the others.
func (d *device) close() { _ = d.layers.Close() }

// exportedSize returns the size in bytes at which the device is exported. If a writable volume has
// grown beyond its previous size, it makes the new size durable first.
func (d *device) exportedSize(spec drivers.ExportSpec, previous int64) (int64, error) {
	size, err := d.layers.RefreshSize()
	if err != nil {
		return 0, err
	}
	switch {
	case size < spec.Size && (!IsReadOnly(spec) || spec.HasExactSize):
		return 0, fmt.Errorf("%s has %d bytes, but the volume needs %d: %w", spec.Root, size, spec.Size, cairn.ErrPrecondition)
	case spec.Size > 0:
		size = min(size, spec.Size) // A snapshot may predate a resize of the volume.
	}
	if size > previous && !IsReadOnly(spec) {
		return size, d.layers.SyncSize()
	}
	return size, nil
}
