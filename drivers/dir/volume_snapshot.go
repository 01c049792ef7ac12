package dir

import (
	"encoding/json"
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
	if o.reflink {
		x, err := o.buildFileVersionIndex(snap, o.dataDir())
		if err != nil {
			return err
		}
		o.indexes.putIndex(o.id, x)
	}
	work := o.snapshotWorkDir(o.id, snap)
	err = o.cutLayer(v, o.replicaDir(o.id), work, size, pause)
	if err == nil {
		err = o.placeSnapshot(f, snap)
	}
	if o.replacesLayers() {
		o.startCleanup()
	} else if hasUnusedLayer := err != nil || v.Len() > len(f.Order); hasUnusedLayer && !o.cleanups.wake(o.id) {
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
	data, err := json.Marshal(ref)
	if err != nil {
		return err
	}
	// The directory is not in its final location yet, so the file needs no rename.
	return o.runModifyingStep("write file", func() error {
		file := filepath.Join(dir, layerRefFile)
		if err := os.WriteFile(file, append(data, '\n'), 0o600); err != nil {
			return err
		}
		return pooldir.Sync(file, dir)
	})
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
	fill := cow.Copy
	create := func(o *op) error {
		if err := o.makeImage(dir, from.Size()); err != nil {
			return err
		}
		return o.runModifyingStep("copy file", func() error {
			to, err := os.OpenFile(image.Path(dir), os.O_RDWR, 0)
			if err != nil {
				return err
			}
			return errors.Join(fill(o.ctx, to, from), to.Close())
		})
	}
	if o.reflink {
		fill = cow.Clone
		return create(o)
	}
	data, err := from.DataRanges(drivers.Range{End: from.Size()})
	if err != nil {
		return err
	}
	return o.runCopyWithinSpaceBudget(pooldir.Cost{Bytes: block.Ranges(data).Total()}, create)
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
	if s, err := o.openLayeredSnapshot(*ref); err == nil && !o.reflink {
		if exclusive, err := s.Exclusive(); err == nil {
			amount.Exclusive = exclusive
		}
	}
	return amount
}
