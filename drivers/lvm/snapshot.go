package lvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// CreateSnapshot takes a snapshot that contains all earlier writes.
func (p *store) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return runWithReplicaLock(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		v, err := f.findSnapshot(snap)
		if err != nil && v.Name != "" { // An earlier call or stream left the snapshot incomplete.
			if err = o.removeOrUnmanageVolume(v); err == nil {
				err = cairn.ErrNotFound
			}
		}
		if errors.Is(err, cairn.ErrNotFound) {
			if err = o.takeSnapshot(f, snap, "cut="+strconv.FormatInt(time.Now().Unix(), 10)); err == nil {
				f, err = o.findReplica()
			}
			if err == nil {
				v, err = f.findSnapshot(snap)
			}
		}
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		return drivers.SnapshotObject{ID: snap, Ready: true, Root: o.exportRoot(v), Order: v.creationOrder()}, nil
	})
}

// takeSnapshot creates a snapshot, which has no device until OpenSnapshot activates it. extraTags
// may include cairn.cut, a timestamp: the snapshot contains all changes made before that time.
// Snapshots of data from another node have no such tag, because that node's clock may differ.
func (o *op) takeSnapshot(f replicaVolumes, snap cairn.SnapshotID, extraTags ...string) error {
	size, err := f.head.logicalSize()
	if err != nil {
		return err
	}
	// LVM freezes a mounted file system during a snapshot. An unmounted one may have a non-empty
	// journal, so mount it first.
	if f.isReady() {
		if err := o.ensureMounted(&f.head); err != nil {
			return err
		}
	}
	// Flush first, so that writers are blocked for less time during the snapshot.
	if err := o.flushVolume(f.head); err != nil {
		return err
	}
	if o.isThick() {
		return o.takeThickSnapshot(f, snap, size)
	}
	before, known := o.writeTracker.readWriteCounter(f.head)
	v := newIncompleteVolume(o.snapshotName(snap), size, f.head)
	args := append([]string{"-y", "-s", "-k", "y", "-p", "r", "-n", v.Name}, o.snapshotTagArgs(snap, size, extraTags...)...)
	if err := o.runLVM("lvcreate", append(args, o.lvPath(f.head.Name))...); err != nil {
		return err
	}
	// Record the write counter only for block volumes: snapshotting a share freezes its file
	// system, which itself writes.
	if known && o.files == nil {
		o.writeTracker.setWriteBaseline(o.id, writeBaseline{snapshot: v.Name, counter: before})
	}
	return o.markVolumeComplete(v)
}

// snapshotTagArgs returns the lvcreate arguments that tag a new, incomplete snapshot.
func (o *op) snapshotTagArgs(snap cairn.SnapshotID, size int64, extraTags ...string) []string {
	return addTagArgs(append([]string{"state=" + stateCreating, "of=" + string(o.id), "snapshot=" + string(snap), "size=" + strconv.FormatInt(size, 10)}, extraTags...)...)
}

// DeleteSnapshot removes one snapshot. Clones do not depend on it, because the thin pool counts the
// references to each block.
func (p *store) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		v, err := f.findSnapshot(snap)
		if v.Name == "" {
			if errors.Is(err, cairn.ErrNotFound) {
				return nil
			}
			return err
		}
		release, err := o.claims.Remove(v.Name)
		if err != nil {
			return err
		}
		defer release()
		if err := o.removeOrUnmanageVolume(v); err != nil || len(f.retired) == 0 {
			return err
		}
		if f, err = o.findReplica(); err != nil {
			return err
		}
		// A volume that a revert replaced is retained only for its snapshots. Remove it if this
		// snapshot was its last.
		return o.cleanUpInterruptedCalls(&f)
	})
}

// Revert creates a new volume from the snapshot. The new volume replaces the replica's volume as
// soon as it is complete.
func (p *store) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "revert", func(o *op) error {
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		from, err := f.findSnapshot(snap)
		if err != nil {
			return err
		}
		if err := errors.Join(o.unmountVolume(f.head), checkVolumeNotInUse(f.head)); err != nil {
			return err
		}
		turn, err := f.head.numericTag("turn")
		if err != nil {
			return err
		}
		size, err := f.head.logicalSize()
		if err != nil {
			return err
		}
		snapSize, err := from.logicalSize()
		if err != nil {
			return err
		}
		spec := drivers.CreateSpec{ID: id, Epoch: epoch, Size: max(size, snapSize), Label: f.head.tags["label"]}
		extraTags := []string{"turn=" + strconv.FormatUint(turn+1, 10), "reverted=" + string(snap), "source=" + f.head.tags["source"], "adopted=" + f.head.tags["adopted"], "clear=" + f.head.tags["clear"], "active=" + f.head.tags["active"]}
		if f.head.tags["sealed"] != "" {
			extraTags = append(extraTags, "sealed="+sealed)
		}
		if err := o.cloneVolume(from, string(id)+replacementSuffix, spec, extraTags...); err != nil {
			return err
		}
		if f, err = o.findReplica(); err != nil {
			return err
		}
		if err := o.cleanUpInterruptedCalls(&f); err != nil {
			return err
		}
		return o.ensureMounted(&f.head)
	})
}

// checkVolumeNotInUse returns cairn.ErrInUse if the local machine or an exporter may be writing to
// the volume.
func checkVolumeNotInUse(v volume) error {
	mode := os.O_RDWR
	if v.Permissions == "read-only" {
		mode = os.O_RDONLY
	}
	f, err := os.OpenFile(v.Path, mode|unix.O_EXCL, 0)
	switch {
	case errors.Is(err, os.ErrNotExist): // The volume is inactive.
		return nil
	case err != nil:
		return calls.Classify(err)
	}
	return f.Close()
}

// cloneVolume creates a volume from a snapshot. A thin volume shares the snapshot's blocks, and a
// thick one is a copy.
func (o *op) cloneVolume(from volume, name string, spec drivers.CreateSpec, extraTags ...string) error {
	if o.isThick() {
		return o.buildThickVolume(name, spec, &from, extraTags...)
	}
	args := append([]string{"-y", "-s", "-k", "n", "-p", "rw", "-n", name}, replicaTagArgs(spec, extraTags...)...)
	if err := o.runLVM("lvcreate", append(args, o.lvPath(from.Name))...); err != nil {
		return err
	}
	v := newIncompleteVolume(name, int64(from.Size), from)
	v.tags["size"] = strconv.FormatInt(spec.Size, 10)
	if err := o.growVolume(&v, spec.Size); err != nil {
		return err
	}
	return o.markVolumeComplete(v)
}

// Clone creates a replica from a snapshot. In a thin pool the two share their blocks.
func (p *store) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "clone", func(o *op) (drivers.Object, error) {
		return o.ensureReplica(spec, provenance{source: snap}, func(volume) error {
			from, release, err := (&op{store: p, ctx: ctx, id: source}).pinSnapshot(snap)
			if err != nil {
				return fmt.Errorf("source replica %s: %w", source, err)
			}
			defer release()
			if size, err := from.logicalSize(); err != nil || spec.Size < size {
				return fmt.Errorf("snapshot %s has %s, more than %s: %w", snap, cairn.FormatSize(size), cairn.FormatSize(spec.Size), errors.Join(err, cairn.ErrDataLoss))
			}
			return o.cloneVolume(from, string(spec.ID), spec, "source="+string(snap))
		})
	})
}

// pinSnapshot finds a complete snapshot and prevents its deletion until release is called.
func (o *op) pinSnapshot(snap cairn.SnapshotID) (v volume, release func(), err error) {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return volume{}, nil, err
	}
	if release, err = o.claims.Read(o.snapshotName(snap)); err != nil {
		return volume{}, nil, err
	}
	f, err := o.findReplica()
	if err == nil {
		v, err = f.findSnapshot(snap)
	}
	if err != nil {
		release()
		return volume{}, nil, err
	}
	return v, release, nil
}

// OpenSnapshot activates a snapshot, and mounts it if it belongs to a file share.
func (p *Pool) OpenSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "open snapshot", func(o *op) error {
		f, err := o.findReplica()
		if err != nil {
			return err
		}
		v, err := f.findSnapshot(snap)
		if err != nil {
			return err
		}
		if err := o.activateSnapshot(v, nil); err != nil {
			return err
		}
		return o.mountSnapshot(v)
	})
}

// CloseSnapshot unmounts and deactivates a snapshot, unless it is still in use.
func (p *Pool) CloseSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "close snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		if err := o.unmountSnapshot(o.snapshotName(snap)); err != nil {
			return err
		}
		return o.deactivateSnapshot(o.snapshotName(snap), nil)
	})
}
