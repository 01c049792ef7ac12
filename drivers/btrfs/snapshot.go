package btrfs

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// CreateSnapshot takes the snapshot with one atomic command.
func (p *Pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return runWithReplicaLock(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		o.skipsListing = true
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		s, err := f.findSnapshot(snap)
		if errors.Is(err, cairn.ErrNotFound) {
			if err := o.snapshotSubvolume("COMMIT make snapshot", o.replicaPath("data"), o.replicaPath("snapshots", string(snap)), true); err != nil {
				return drivers.SnapshotObject{}, err
			}
			s.id = snap
			s.subvolume, err = statSubvolume(o.replicaPath("snapshots", string(snap)))
		}
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		return f.snapshotConverter()(s.entry()), nil
	})
}

// DeleteSnapshot removes one snapshot. Only a running send can prevent that; clones share the
// snapshot's blocks but do not depend on it.
func (p *Pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		if !f.committed { // The replica is being removed, together with its snapshots.
			return nil
		}
		path := o.replicaPath("snapshots", string(snap))
		release, err := o.claims.Remove(path)
		if err != nil {
			return err
		}
		defer release()
		return o.removePath(path)
	})
}

// Revert creates a writable copy of the snapshot, exchanges it with the data, and removes the old
// data. It does so even after an earlier revert to the same snapshot, because clients may have
// written in between.
func (p *Pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "revert", func(o *op) error {
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		if _, err := f.findSnapshot(snap); err != nil {
			return err
		}
		if err := o.revertToSnapshot(f, snap); err != nil {
			return o.undoAfterError(err, func() error { return o.removePath(o.replicaPath("aside")) })
		}
		return nil
	})
}

func (o *op) revertToSnapshot(f observation, snap cairn.SnapshotID) error {
	f.Reverted = snap
	return o.replaceData(f, o.replicaPath("snapshots", string(snap)))
}

// replaceData atomically replaces the data with a copy of the subvolume at source, and then writes
// f's metadata.
func (o *op) replaceData(f observation, source string) error {
	if err := o.cloneDataSubvolume(source, o.replicaPath("aside"), f.metadata, f.data.isReadOnly()); err != nil {
		return err
	}
	if err := o.runModifyingStep("COMMIT exchange data", func() error { return pooldir.Exchange(o.replicaPath("aside"), o.replicaPath("data")) }); err != nil {
		return err
	}
	if err := o.writeMetadata(o.replicaDir(o.id), f.metadata); err != nil {
		return err
	}
	return o.removePath(o.replicaPath("aside"))
}

// Clone creates a replica whose data is a writable copy of a snapshot. The clone does not depend on
// the snapshot.
func (p *Pool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "clone", func(o *op) (drivers.Object, error) {
		want := newMetadata(spec, stateReady)
		want.Source = snap
		return o.ensureReplica(spec, want, func(work string) error {
			origin := &op{Pool: p, ctx: ctx, id: source}
			path, err := origin.checkCloneSource(snap, want)
			if err != nil {
				return fmt.Errorf("source replica %s: %w", source, err)
			}
			return o.cloneDataSubvolume(path, work+"/data", want, false)
		})
	})
}

// checkCloneSource verifies that the snapshot exists and fits the new replica, and returns its
// path.
func (o *op) checkCloneSource(snap cairn.SnapshotID, into metadata) (string, error) {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return "", err
	}
	f, err := o.observeReplica()
	if err != nil {
		return "", err
	}
	if !f.committed {
		return "", fmt.Errorf("partly created or partly removed: %w", cairn.ErrPrecondition)
	}
	if _, err := f.findSnapshot(snap); err != nil {
		return "", err
	}
	if f.Volume != into.Volume {
		return "", fmt.Errorf("a share cannot be created from a volume, nor a volume from a share: %w", cairn.ErrPrecondition)
	}
	path := o.replicaPath("snapshots", string(snap))
	var used int64
	if f.Volume {
		used, _, err = image.Size(filepath.Join(path, "files"))
	} else {
		used, err = o.usedBytes(path)
	}
	if err == nil {
		err = checkUsageFits(used, into.Size)
	}
	return path, err
}
