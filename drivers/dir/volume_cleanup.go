package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// A cleanup removes the layers that a volume does not need: those of deleted snapshots and, with
// reflinks, all others too, by replacing them with full copies. It never changes what a snapshot reads.

// replacesLayers reports whether layers last only until their snapshots have reflink copies. After direct
// writes, a snapshot must stay layered so that mayMissWrites distrusts it.
func (p *Pool) replacesLayers() bool { return p.reflink && !p.directWrites }

// pruneLayers frees the layers that no ready snapshot refers to, in the background unless they are
// small. Such a layer costs only space, so a failure does not fail the call. The replica's next snapshot
// or deletion of one tries again.
func (o *op) pruneLayers(m marker) {
	if !m.Volume || !m.Shared {
		return
	}
	v, _, err := o.retireLayers()
	if o.cleanups.wake(o.id) {
		return
	}
	if err == nil {
		err = v.PruneBriefly(o.ctx)
	}
	if errors.Is(err, cow.ErrSlowPrune) {
		o.startCleanup()
	} else if err != nil {
		o.log.Warn("dir: cannot free the blocks of a deleted snapshot yet", "replica", o.id, "err", err)
	}
}

// retireLayers retires the layers without a snapshot, and returns the snapshots of the others. The caller
// must hold the replica's lock.
func (o *op) retireLayers() (v *cow.Volume, used map[uint64]cairn.SnapshotID, err error) {
	if v, err = o.volume(); err != nil {
		return nil, nil, err
	}
	// A snapshot or layerRef whose removal is not durable could return without its layer.
	dirs := []string{filepath.Join(o.replicaDir(o.id), "snapshots")}
	if snap, ok := o.unsyncedRefs.Load(o.id); ok {
		if err := o.checkSnapshotExists(o.id, snap.(cairn.SnapshotID)); !errors.Is(err, cairn.ErrNotFound) {
			dirs = append(dirs, o.snapshotDir(o.id, snap.(cairn.SnapshotID)))
		}
	}
	if err := o.runModifyingStep("sync removal", func() error { return pooldir.Sync(dirs...) }); err != nil {
		return nil, nil, err
	}
	o.unsyncedRefs.Delete(o.id)
	if used, err = o.listLayeredSnapshots(); err != nil {
		return nil, nil, err
	}
	v.Retire(func(layer uint64) bool { return used[layer] != "" })
	return v, used, nil
}

func (o *op) listLayeredSnapshots() (map[uint64]cairn.SnapshotID, error) {
	snapshots, err := listNames(filepath.Join(o.replicaDir(o.id), "snapshots"))
	if err != nil {
		return nil, err
	}
	byLayer := make(map[uint64]cairn.SnapshotID)
	for _, snap := range snapshots {
		if ref, err := o.readLayerRef(snap); err != nil {
			return nil, err
		} else if ref != nil {
			byLayer[ref.Layer] = snap
		}
	}
	return byLayer, nil
}

func (o *op) startCleanup() {
	o.cleanups.start(o.id, func(ctx context.Context) error { return (&op{Pool: o.Pool, ctx: ctx, id: o.id}).cleanUpLayers() })
}

// resumeCleanups starts the cleanups that the previous process did not complete.
func (o *op) resumeCleanups() {
	ids, err := pooldir.Candidates(o.path, o.poolID)
	for _, id := range ids {
		err = errors.Join(err, (&op{Pool: o.Pool, ctx: o.ctx, id: id}).resumeCleanup())
	}
	if err != nil {
		o.log.Warn("dir: cannot search for the blocks of deleted snapshots", "err", err)
	}
}

func (o *op) resumeCleanup() error {
	if _, err := os.Lstat(filepath.Join(o.replicaDir(o.id), "layers")); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if f, err := o.findReplica(); err != nil || !f.isReady() || !f.Volume {
		return nil // Stat reports the error.
	}
	used, err := o.listLayeredSnapshots()
	if err != nil {
		return err
	}
	v, err := openVolumeIn(o.replicaDir(o.id), nil, o.mapCache(), o.log)
	if err != nil {
		return err
	}
	defer v.Close()
	v.Retire(func(layer uint64) bool { return used[layer] != "" })
	// Small layers wait for the repeated deletion, or for the next snapshot.
	if err = v.CheckPruneIsBrief(); errors.Is(err, cow.ErrSlowPrune) || o.replacesLayers() && v.Len() > 0 {
		o.startCleanup()
		return nil
	}
	return err
}

// cleanUpLayers is one round of a cleanup. It takes the replica's lock only for a few syncs at a time.
func (o *op) cleanUpLayers() error {
	var v *cow.Volume
	var used map[uint64]cairn.SnapshotID
	prune := func() error {
		if err := o.removeTree(o.partialCopyFile()); err != nil {
			return err
		}
		err := o.calls.WithLock(o.ctx, string(o.id), func() (err error) {
			v, used, err = o.retireLayers()
			return err
		})
		if err != nil {
			return err
		}
		turn, cancel := context.WithTimeout(o.ctx, mergeTurn)
		defer cancel()
		if err = v.Prune(turn); errors.Is(err, context.DeadlineExceeded) {
			return errTurnEnded
		}
		return err
	}
	if err := prune(); err != nil || !o.replacesLayers() {
		return err
	}
	var failure error
	// The oldest layer goes first, because it needs no merge.
	for _, layer := range slices.Sorted(maps.Keys(used)) {
		if snap := used[layer]; snap != "" {
			if err := o.replaceLayer(snap); err != nil && !errors.Is(o.checkSnapshotExists(o.id, snap), cairn.ErrNotFound) {
				failure = fmt.Errorf("copy snapshot %s: %w", snap, err)
			}
			if err := prune(); err != nil {
				return err
			}
		}
	}
	return failure
}

func (o *op) partialCopyFile() string { return filepath.Join(o.replicaDir(o.id), "copy.tmp") }

// replaceLayer turns a layered snapshot into a full copy that shares its blocks through reflinks.
func (o *op) replaceLayer(snap cairn.SnapshotID) error {
	ref, err := o.readLayerRef(snap)
	if ref == nil {
		return err
	}
	from, err := o.openLayeredSnapshot(*ref)
	if err != nil {
		return err
	}
	err = o.runModifyingStep("copy layered snapshot", func() error {
		to, err := os.OpenFile(o.partialCopyFile(), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		defer to.Close()
		if err := to.Truncate(ref.Size); err != nil {
			return err
		}
		if err := cow.Clone(o.ctx, to, from); err != nil {
			return err
		}
		return to.Sync()
	})
	if err != nil {
		return err
	}
	return o.calls.WithLock(o.ctx, string(o.id), func() error {
		// The snapshot may have been deleted, and taken again.
		if now, err := o.readLayerRef(snap); now == nil || *now != *ref {
			return err
		}
		dir := o.snapshotDir(o.id, snap)
		err := o.runModifyingStep("place copy", func() error {
			// Clones and reverts give this mode to their data directories.
			return errors.Join(os.Chmod(dir, 0o755), os.Rename(o.partialCopyFile(), image.Path(dir)), pooldir.Sync(dir))
		})
		if err != nil {
			return err
		}
		from.Redirect(image.Path(dir))
		o.unsyncedRefs.Store(o.id, snap)
		return o.runModifyingStep("COMMIT remove layer reference", func() error { return os.Remove(filepath.Join(dir, layerRefFile)) })
	})
}

// deferFreeing keeps the image in a directory open until release is called, and closes it in the
// background. The file system then frees its extents there, instead of during the directory's removal.
func (o *op) deferFreeing(m marker, dir string) (release func()) {
	if m.Volume && m.Shared && !o.isLowOnSpace() {
		if file, err := cow.OpenFile(image.Path(dir)); err == nil {
			return func() { o.cleanups.running.Go(func() { file.Close() }) }
		}
	}
	return func() {}
}

func (p *Pool) isLowOnSpace() bool { return p.budget.Check(pooldir.Cost{}) != nil }
