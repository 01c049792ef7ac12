package dir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/block"
)

// volumeChanged is Changed for a volume with layers.
func (o *op) volumeChanged(since cairn.SnapshotID) (int64, error) {
	base, err := o.openSnapshot(since)
	if err != nil {
		return 0, err
	}
	defer base.Close()
	if o.mayMissWrites(base) {
		return 1, nil
	}
	live, changed, err := o.compareLive(base)
	if err == nil && live.Size() != base.Size() {
		changed++
	}
	return changed, err
}

// reflinkedVolumeChanged is volumeChanged, but remembers the outcome, because listing extents is slow.
func (o *op) reflinkedVolumeChanged(since cairn.SnapshotID) (int64, error) {
	known := o.indexes.getIndex(o.id, since)
	if known.hasChanged {
		_, used, err := image.Size(o.dataDir())
		return max(used, 1), err
	}
	now, err := o.buildFileVersionIndex(since, o.dataDir())
	if err != nil || len(now.files) > 0 && now.isComplete && maps.Equal(now.files, known.files) {
		return 0, err
	}
	n, err := o.volumeChanged(since)
	if err != nil {
		return 0, err
	} else if n > 0 {
		now = index{snap: since, hasChanged: true}
	}
	o.indexes.putIndex(o.id, now)
	return n, nil
}

// mayMissWrites reports whether other programs may have changed a snapshot through the live volume.
func (o *op) mayMissWrites(snapshot drivers.VolumeReader) bool {
	_, isLayered := snapshot.(*cow.Snapshot)
	return isLayered && o.directWrites
}

// compareLive returns the live volume, and an upper bound of the bytes in which it differs from a
// snapshot. That is 0 if the two are equal apart from zeros at the end.
func (o *op) compareLive(base drivers.VolumeReader) (live drivers.VolumeReader, changed int64, err error) {
	v, err := o.volume()
	if err != nil {
		return nil, 0, err
	}
	if live, err = v.Live(); err != nil {
		return nil, 0, err
	}
	candidates, err := cow.Candidates(base, live)
	if err != nil {
		return nil, 0, err
	}
	errDiffers := errors.New("differs")
	if err = cow.Compare(o.ctx, base, live, candidates, func(cow.Difference, []byte) error { return errDiffers }); errors.Is(err, errDiffers) || errors.Is(err, cow.ErrLost) {
		return live, block.Ranges(candidates).Total(), nil
	}
	return live, 0, err
}

// withVolumeDiff calls use with a stream's snapshot and base, and the ranges outside of which they
// are equal. The base is nil if the stream must contain the whole volume.
func (o *op) withVolumeDiff(m marker, spec drivers.SendSpec, use func(snapshot, base drivers.VolumeReader, candidates []drivers.Range) error) error {
	snapshot, err := o.openSnapshot(spec.Snapshot)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	if spec.Base != "" && spec.Version >= archive.Version && !o.distrustsBase(m, spec.Base) {
		base, err := o.openSnapshot(spec.Base)
		if err != nil {
			return err
		}
		defer base.Close()
		if !o.mayMissWrites(base) {
			candidates, err := cow.Candidates(snapshot, base)
			if err != nil {
				return err
			}
			return use(snapshot, base, candidates)
		}
	}
	data, err := snapshot.DataRanges(drivers.Range{End: snapshot.Size()})
	if err != nil {
		return err
	}
	return use(snapshot, nil, data)
}

// sendVolume is Send for a volume with layers.
func (o *op) sendVolume(m marker, spec drivers.SendSpec, w io.Writer) error {
	return o.withVolumeDiff(m, spec, func(snapshot, base drivers.VolumeReader, candidates []drivers.Range) error {
		disk := archive.Disk{Name: image.Path(""), Data: snapshot, Size: snapshot.Size(), Version: min(max(spec.Version, 1), archive.Version)}
		if base == nil {
			for _, r := range candidates {
				disk.Changes = append(disk.Changes, tree.Difference{Start: r.Start, End: r.End})
			}
		} else {
			differences, err := cow.Differences(o.ctx, snapshot, base, candidates)
			if err != nil {
				return err
			}
			for _, d := range differences {
				disk.Changes = append(disk.Changes, tree.Difference{Start: d.Start, End: d.End, Zero: d.IsZero})
			}
			disk.Before = base.Size()
		}
		return disk.Write(o.ctx, w, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
	})
}

// volumeSendSize is SendSize for a volume with layers. It reads no data.
func (o *op) volumeSendSize(m marker, spec drivers.SendSpec) (size int64, err error) {
	err = o.withVolumeDiff(m, spec, func(snapshot, _ drivers.VolumeReader, candidates []drivers.Range) error {
		for _, r := range candidates {
			data, err := snapshot.DataRanges(r)
			if err != nil {
				return err
			}
			size += block.Ranges(data).Total()
		}
		return nil
	})
	return size + 1, err
}

// withVolumeStream calls use with the reader of a volume's stream, within the space budget.
func (o *op) withVolumeStream(spec drivers.ReceiveSpec, r io.Reader, use func(*op, *archive.DiskReader) error) error {
	return o.runCopyWithinSpaceBudget(o.streamSpaceNeeded(spec), func(o *op) error {
		stream, err := archive.Open(o.budget.Limit(r), archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
		if err != nil {
			return err
		}
		disk, err := stream.Disk(image.Path(""))
		if err != nil {
			return err
		}
		return use(o, disk)
	})
}

// applyVolumeStream writes a stream to the live volume, and zeroes the tail after it.
func (o *op) applyVolumeStream(v *cow.Volume, disk *archive.DiskReader, tail drivers.Range) error {
	w := v.NewWriter()
	err := disk.Apply(o.ctx, func(at, length int64, data []byte) error {
		return w.Write(o.ctx, drivers.Range{Start: at, End: at + length}, data)
	})
	if err == nil {
		err = w.Write(o.ctx, tail, nil)
	}
	if err != nil {
		return err
	}
	return w.Flush(o.ctx)
}

// receiveFullVolume creates a volume from a full stream, with a layered snapshot of it.
func (o *op) receiveFullVolume(spec drivers.ReceiveSpec, r io.Reader) error {
	want := newMarker(spec.CreateSpec, stateReady)
	want.Order, want.Shared = []cairn.SnapshotID{spec.Snapshot}, true
	_, err := o.ensureReplica(spec.CreateSpec, &want, func(data string) error {
		home := filepath.Dir(data)
		snapshots := filepath.Join(home, "snapshots")
		return o.withVolumeStream(spec, r, func(o *op, disk *archive.DiskReader) error {
			if err := o.makeImage(data, disk.Size); err != nil {
				return err
			}
			v, err := openVolumeIn(home, o.runModifyingStep, o.mapCache(), o.log)
			if err != nil {
				return err
			}
			defer v.Close()
			if err := o.applyVolumeStream(v, disk, drivers.Range{}); err != nil {
				return err
			}
			if err := o.cutLayer(v, home, filepath.Join(snapshots, string(spec.Snapshot)), disk.Size, nil); err != nil {
				return err
			}
			return o.runModifyingStep("sync replica", func() error { return pooldir.Sync(data, snapshots) })
		})
	})
	return err
}

// receiveInPlace applies an incremental stream to the live volume and snapshots the result, so that
// a promotion has nothing to copy. Until the snapshot is committed, an intent undoes the change.
func (o *op) receiveInPlace(f *replicaState, spec drivers.ReceiveSpec, r io.Reader) error {
	base, err := o.openSnapshot(spec.Base)
	if err != nil {
		return err
	}
	defer base.Close()
	if _, changed, err := o.compareLive(base); err != nil {
		return err
	} else if changed > 0 {
		return fmt.Errorf("base %s: differs from the live data: %w", spec.Base, cairn.ErrPrecondition)
	}
	var size int64
	err = o.withVolumeStream(spec, r, func(o *op, disk *archive.DiskReader) error {
		v, err := o.shareVolume(f)
		if err != nil {
			return err
		}
		if err := o.writeIntent(intent{Snapshot: spec.Base, Size: f.Size, Unless: spec.Snapshot}); err != nil {
			return err
		}
		size = cmp.Or(disk.Size, base.Size())
		if err := v.Truncate(max(size, f.Size)); err != nil {
			return err
		}
		return o.applyVolumeStream(v, disk, drivers.Range{Start: size, End: base.Size()})
	})
	if err == nil {
		err = o.takeLayeredSnapshot(f, spec.Snapshot, size, nil)
	}
	if err != nil {
		return o.cleanUpAfterError(err, func() error { return o.finishIntent(f.marker) })
	}
	return o.removeIntent()
}
