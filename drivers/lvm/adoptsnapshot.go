package lvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// AdoptSnapshot adopts an unmanaged thin snapshot of the replica. It tags the snapshot, renames it
// and then marks it ready.
func (p *Pool) AdoptSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "adopt snapshot "+name, func(o *op) error {
		if err := errors.Join(cairn.CheckName("snapshot", string(snap)), checkName("logical volume", name)); err != nil {
			return err
		}
		name := escapeSnapshotName(name)
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		v, err := f.findSnapshot(snap)
		switch {
		case errors.Is(err, cairn.ErrNotFound):
			if v, err = o.findAdoptableSnapshot(f, name); err != nil {
				return err
			}
			size, err := f.head.logicalSize()
			if err != nil {
				return err
			}
			// If the replica was extended after the snapshot was taken, record the snapshot's own
			// size.
			if int64(v.Size) != f.head.roundToExtents(size) {
				size = int64(v.Size)
			}
			err = o.setTags(&v, "of="+string(id), "snapshot="+string(snap), "size="+strconv.FormatInt(size, 10), "state="+stateAdopting, "adopted="+name)
			if err != nil {
				return err
			}
		case v.tags["adopted"] != name:
			return fmt.Errorf("snapshot %s already exists and was not adopted from %s: %w", snap, name, cairn.ErrExists)
		case err == nil:
			return nil
		}
		if err := o.renameVolume(&v, o.snapshotName(snap)); err != nil {
			return err
		}
		return o.markVolumeComplete(v)
	})
}

// reservedPrefix may not start the name of a logical volume. Like Cinder, the pool stores a
// snapshot with such a name under a leading underscore, and lists it without one.
const reservedPrefix = "snapshot"

func escapeSnapshotName(name string) string {
	if strings.HasPrefix(name, reservedPrefix) {
		return "_" + name
	}
	return name
}

func unescapeSnapshotName(name string) string {
	if strings.HasPrefix(name, "_"+reservedPrefix) {
		return name[1:]
	}
	return name
}

// findAdoptableSnapshot returns the unmanaged thin snapshot of the replica that has the given name.
func (o *op) findAdoptableSnapshot(f replicaVolumes, name string) (volume, error) {
	all, err := o.listVolumes()
	if err != nil {
		return volume{}, err
	}
	v := all.findVolume(name)
	// No volume has this name, but it may be the ID of a snapshot that Cairn already manages.
	if v == nil {
		if _, err := f.findSnapshot(cairn.SnapshotID(name)); err == nil {
			return volume{}, fmt.Errorf("snapshot %s is already managed: %w", name, cairn.ErrExists)
		}
		return volume{}, fmt.Errorf("logical volume %s: %w", o.lvPath(name), cairn.ErrNotFound)
	}
	switch {
	case len(v.tags) > 0:
		return volume{}, fmt.Errorf("logical volume %s is already managed: %w", o.lvPath(name), cairn.ErrExists)
	case v.Pool != o.thin || v.Origin != f.head.Name:
		return volume{}, fmt.Errorf("logical volume %s is not a thin snapshot of %s: %w", o.lvPath(name), o.lvPath(f.head.Name), cairn.ErrPrecondition)
	}
	return *v, checkVolumeNotInUse(*v)
}

// ReleaseSnapshot turns a snapshot into an unmanaged volume. It records the release in a tag,
// renames the snapshot and then removes Cairn's tags.
func (p *Pool) ReleaseSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "release snapshot "+string(snap), func(o *op) error {
		if err := errors.Join(cairn.CheckName("snapshot", string(snap)), checkName("logical volume", name)); err != nil {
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
		switch {
		case errors.Is(err, cairn.ErrNotFound):
			return nil
		case v.Name == "":
			return err
		case err != nil:
			return o.removeOrUnmanageVolume(v)
		}
		name = cmp.Or(v.tags["adopted"], escapeSnapshotName(name))
		all, err := o.listVolumes()
		if err != nil {
			return err
		}
		if all.findVolume(name) != nil {
			return fmt.Errorf("logical volume %s already exists: %w", o.lvPath(name), cairn.ErrExists)
		}
		release, err := o.claims.Remove(v.Name)
		if err != nil {
			return err
		}
		defer release()
		if err := o.setTags(&v, "state="+stateReleasing, "released="+name); err != nil {
			return err
		}
		return o.unmanageVolume(v, name)
	})
}
