package replica

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// ReceiveVolume opens the active replica of a local volume, calls wait while clients write to it
// through its exporter, and flushes it. It returns the first sector.
func (v *Locker) ReceiveVolume(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) (sector []byte, err error) {
	err = v.RestoreInto(ctx, id, func(ctx context.Context, object drivers.Object) (err error) {
		if err := volume.SyncAfter(object.Root, func() error { return v.Actor.flushMirrorsAfter(ctx, id, wait) }); err != nil {
			return err
		}
		sector = make([]byte, cairn.DefaultSectorSize)
		primary, err := v.Actor.waitForPrimary(ctx, id)
		if err != nil {
			return err
		} else if primary != nil {
			return primary.Read(ctx, sector, 0)
		}
		disk, err := volume.ReadPlain(object.Root)
		if err != nil {
			return err
		}
		defer disk.Close()
		sector = sector[:min(int64(len(sector)), disk.Size())]
		return disk.Read(ctx, sector, 0)
	})
	return sector, err
}

// flushMirrorsAfter calls write, and then flushes all replicas if the volume is synchronous. It
// fails if writes may have been lost in between.
func (a *Actor) flushMirrorsAfter(ctx context.Context, id cairn.ReplicaID, write func(context.Context) error) error {
	view := a.cfg.Viewer.View()
	row := view.Replica(id)
	if row == nil {
		return fmt.Errorf("replica %s: was deleted meanwhile: %w", id, cairn.ErrStale)
	}
	before := view.MirrorSet(row.Share)
	if err := write(ctx); err != nil || before == nil {
		return err
	}
	primary := a.findPrimary(id)
	if primary == nil || primary.Losses() != before.CacheLosses() {
		return fmt.Errorf("the primary has failed meanwhile: %w", cairn.ErrUnavailable)
	}
	ctx, cancel := context.WithTimeout(ctx, maxImportFlush)
	defer cancel()
	return wrapError("flush the mirrors", primary.Flush(ctx))
}

// maxImportFlush bounds the wait for the mirrors at the end of an import.
const maxImportFlush = 10 * time.Minute
