package dir

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/block"
)

// takeLayeredSnapshot snapshots the first size bytes of a volume, which has only zeros after them.
// pause is nil if the volume has no writers.
func (o *op) takeLayeredSnapshot(f *replicaState, snap cairn.SnapshotID, size int64, pause func() (func() error, error)) error {
	v, err := o.shareVolume(f)
	if err != nil {
		return err
	}
	work := o.snapshotWorkDir(o.id, snap)
	err = o.cutLayer(v, o.replicaDir(o.id), work, size, pause)
	if err == nil {
		err = o.recordNewestSnapshot(f, snap)
	}
	if err == nil {
		err = o.rename("COMMIT place snapshot", work, o.snapshotDir(o.id, snap))
	}
	if err != nil || v.Len() > len(f.Order) { // This call or an earlier one has left a layer.
		o.pruneLayers(f.marker)
	}
	return err
}

// shareVolume returns the replica's volume, once older releases reject the replica. They would
// write to it without preserving anything.
func (o *op) shareVolume(f *replicaState) (*cow.Volume, error) {
	if !f.Shared {
		f.Shared = true
		if err := o.writeMarker(o.replicaDir(o.id), f.marker); err != nil {
			return nil, err
		}
	}
	return o.volume()
}

// cutLayer starts a layer of the volume in home, and durably creates dir as its snapshot.
func (o *op) cutLayer(v *cow.Volume, home, dir string, size int64, pause func() (func() error, error)) (err error) {
	if err := o.removeTree(dir); err != nil {
		return err
	}
	if err := o.mkdir("make directory", dir); err != nil {
		return err
	}
	ref := layerRef{Size: size}
	if ref.Layer, err = v.Cut(pause); err != nil {
		return err
	}
	if _, ref.Used, err = image.Size(filepath.Join(home, "data")); err != nil {
		return err
	}
	return o.runModifyingStep("write file", func() error {
		file := filepath.Join(dir, layerRefFile)
		if err := pooldir.Write(file, ref); err != nil {
			return err
		}
		return pooldir.Replace(file)
	})
}

// pruneLayers frees the layers that no ready snapshot refers to. Such a layer costs only space, so
// a failure does not fail the call. The replica's next snapshot or deletion of one tries again.
func (o *op) pruneLayers(m marker) {
	if !m.Volume || !m.Shared {
		return
	}
	if err := o.tryPruneLayers(); err != nil {
		o.log.Warn("dir: cannot free the blocks of a deleted snapshot yet", "replica", o.id, "err", err)
	}
}

func (o *op) tryPruneLayers() error {
	v, err := o.volume()
	if err != nil {
		return err
	}
	// A snapshot whose removal is not durable could return without its layer.
	dir := filepath.Join(o.replicaDir(o.id), "snapshots")
	if err := o.runModifyingStep("sync removal", func() error { return pooldir.Sync(dir) }); err != nil {
		return err
	}
	snapshots, err := listNames(dir)
	if err != nil {
		return err
	}
	used := make(map[uint64]bool)
	for _, snap := range snapshots {
		if ref, err := o.readLayerRef(snap); err != nil {
			return err
		} else if ref != nil {
			used[ref.Layer] = true
		}
	}
	return v.Prune(o.ctx, func(layer uint64) bool { return used[layer] })
}

// copyLayeredSnapshot creates dir with a full copy of a snapshot of o's volume, if that fits into
// maxSize bytes and into the space budget. It does not sync.
func (o *op) copyLayeredSnapshot(snap cairn.SnapshotID, dir string, maxSize int64) error {
	from, err := o.openSnapshot(snap)
	if err != nil {
		return err
	}
	defer from.Close()
	if err := checkUsageFits(from.Size(), maxSize); err != nil {
		return err
	}
	data, err := from.DataRanges(drivers.Range{End: from.Size()})
	if err != nil {
		return err
	}
	return o.runCopyWithinSpaceBudget(pooldir.Cost{Bytes: block.Ranges(data).Total()}, func(o *op) error {
		if err := o.makeImage(dir, from.Size()); err != nil {
			return err
		}
		return o.runModifyingStep("copy file", func() error {
			to, err := os.OpenFile(image.Path(dir), os.O_RDWR, 0)
			if err != nil {
				return err
			}
			return errors.Join(cow.Copy(o.ctx, to, from), to.Close())
		})
	})
}

// makeImage creates a directory with an empty disk image.
func (o *op) makeImage(dir string, size int64) error {
	if err := o.runModifyingStep("make data", func() error { return os.Mkdir(dir, 0o755) }); err != nil {
		return err
	}
	return o.runModifyingStep("make disk", func() error { return image.Make(dir, size) })
}

// isLayered reports whether a ready snapshot is layered.
func (o *op) isLayered(m marker, snap cairn.SnapshotID) (bool, error) {
	if !m.Volume || !m.Shared {
		return false, nil
	}
	ref, err := o.readLayerRef(snap)
	return ref != nil, err
}

// snapshotUsage returns the usage of a ready snapshot, as far as it can be read.
func (o *op) snapshotUsage(f replicaState, snap cairn.SnapshotID) drivers.Amount {
	if !f.Volume || !f.Shared {
		return o.dirUsage(f, o.snapshotDir(o.id, snap), 0)
	}
	ref, err := o.readLayerRef(snap)
	if err != nil || ref == nil {
		return o.dirUsage(f, o.snapshotDir(o.id, snap), 0)
	}
	amount := drivers.Amount{Bytes: ref.Used, Exclusive: drivers.Unknown}
	if s, err := o.openLayeredSnapshot(*ref); err == nil {
		if exclusive, err := s.Exclusive(); err == nil {
			amount.Exclusive = exclusive
		}
	}
	return amount
}
