package lvm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Adopt turns an unmanaged logical volume into a replica. It tags the volume, renames it to the
// replica ID and then marks it ready.
func (p *store) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "adopt "+name, func(o *op) (drivers.Object, error) {
		if err := errors.Join(o.checkSpec(spec), checkName("logical volume", name)); err != nil {
			return drivers.Object{}, err
		}
		all, err := o.listVolumes()
		if err != nil {
			return drivers.Object{}, err
		}
		f, err := o.replicaFromListing(all)
		switch {
		case errors.Is(err, cairn.ErrNotFound):
			unmanaged, err := o.findAdoptableVolume(all, name, spec.Size)
			if err != nil {
				return drivers.Object{}, err
			}
			err = o.setTags(&unmanaged, "id="+string(spec.ID), "epoch="+strconv.FormatUint(spec.Epoch, 10), "size="+strconv.FormatInt(spec.Size, 10), "state="+stateAdopting, "adopted="+name, zeroOnDeleteTag(spec))
			if err != nil {
				return drivers.Object{}, err
			}
			f = replicaVolumes{id: spec.ID, head: unmanaged, epoch: spec.Epoch}
		case err != nil:
			return drivers.Object{}, err
		}
		if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
			return drivers.Object{}, err
		}
		if f.head.tags["state"] == stateAdopting && f.head.tags["adopted"] == name {
			if err := o.renameVolume(&f.head, string(spec.ID)); err != nil {
				return drivers.Object{}, err
			}
			// Grow the volume to the requested size. Only a file share's volume can be adopted
			// while smaller.
			if err := o.growVolume(&f.head, spec.Size); err != nil {
				return drivers.Object{}, err
			}
			if err := o.setTags(&f.head, "state="); err != nil {
				return drivers.Object{}, err
			}
			if f, err = o.findReplica(); err != nil {
				return drivers.Object{}, err
			}
		}
		return o.statReplicaIfSpecMatches(f, spec.Size, provenance{adopted: name})
	})
}

// findAdoptableVolume returns the unmanaged logical volume with the given name. The volume must
// have exactly the given size, except that the volume of a file share may be smaller.
func (o *op) findAdoptableVolume(all listing, name string, size int64) (volume, error) {
	v := all.findVolume(name)
	switch {
	case v == nil:
		return volume{}, fmt.Errorf("logical volume %s: %w", o.lvPath(name), cairn.ErrNotFound)
	case len(v.tags) > 0:
		return volume{}, fmt.Errorf("logical volume %s is already managed: %w", o.lvPath(name), cairn.ErrExists)
	case o.unadoptableReason(*v) != "":
		return volume{}, fmt.Errorf("logical volume %s %s: %w", o.lvPath(name), o.unadoptableReason(*v), cairn.ErrPrecondition)
	case !o.isThick() && all.findVolume(v.Origin) != nil && all.findVolume(v.Origin).Pool != o.thin:
		// Reject a volume with an external origin, because replication streams would omit the data
		// stored there.
		return volume{}, fmt.Errorf("logical volume %s has a part of its data in %s, outside the thin pool; copy it to a new volume first: %w", o.lvPath(name), o.lvPath(v.Origin), cairn.ErrPrecondition)
	case int64(v.Size) > size:
		return volume{}, fmt.Errorf("logical volume %s has %d bytes, more than %d: %w", o.lvPath(name), v.Size, size, cairn.ErrDataLoss)
	case int64(v.Size) < size && o.files == nil:
		return volume{}, fmt.Errorf("logical volume %s has %d bytes, not %d; manage it with its own size and extend it afterwards: %w", o.lvPath(name), v.Size, size, cairn.ErrPrecondition)
	}
	return *v, errors.Join(checkVolumeNotInUse(*v), o.checkHasSupportedFileSystem(*v))
}

// unadoptableReason returns why this pool cannot adopt an unmanaged volume, or "" if it can.
func (o *op) unadoptableReason(v volume) string {
	switch {
	case o.isThick() && (v.Layout != "linear" || v.Role != "public"):
		return "is not a standalone linear volume, but " + v.Layout + " (" + v.Role + ")"
	case v.Pool != o.thin:
		return "is not a thin volume of " + o.lvPath(o.thin)
	}
	return ""
}

// renameVolume renames a managed volume, unless it already has that name.
func (o *op) renameVolume(v *volume, name string) error {
	if v.Name == name {
		return nil
	}
	if err := o.runLVM("lvrename", o.group, v.Name, name); err != nil {
		return err
	}
	v.Name = name
	return nil
}

// Release turns a replica into an unmanaged volume. It records the release in a tag, renames the
// volume and then removes Cairn's tags.
func (p *store) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release as "+name, func(o *op) error {
		if err := checkName("logical volume", name); err != nil {
			return err
		}
		all, err := o.listVolumes()
		if err != nil {
			return err
		}
		f, err := o.replicaFromListing(all)
		existing := all.findVolume(name)
		if errors.Is(err, cairn.ErrNotFound) && existing != nil && len(existing.tags) == 0 {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		if !f.isReady() {
			return o.removeReplica(f)
		}
		switch {
		case len(f.snapshots) > 0:
			return fmt.Errorf("snapshot %s: %w", f.snapshots[0].tags["snapshot"], cairn.ErrInUse)
		case len(f.retired) > 0:
			return fmt.Errorf("%s exists for a snapshot that Cairn did not create: %w", o.lvPath(f.retired[0].Name), cairn.ErrInUse)
		case existing != nil && existing.Name != f.head.Name:
			return fmt.Errorf("logical volume %s exists: %w", o.lvPath(name), cairn.ErrExists)
		}
		if err := o.unmountVolume(f.head); err != nil {
			return err
		}
		if err := o.setTags(&f.head, "state="+stateReleasing, "released="+name); err != nil {
			return err
		}
		return o.unmanageVolume(f.head, name)
	})
}

// unmanageVolume unmounts and renames a volume, and then removes all Cairn tags with one command.
func (o *op) unmanageVolume(v volume, name string) error {
	if err := o.unmountVolume(v); err != nil {
		return err
	}
	if err := o.renameVolume(&v, name); err != nil {
		return err
	}
	var removals []string
	for _, tag := range slices.Sorted(maps.Keys(v.tags)) {
		removals = append(removals, tag+"=")
	}
	return o.setTags(&v, removals...)
}

// Survey lists the unmanaged logical volumes of the volume group. A volume whose origin is a
// replica is reported as a snapshot of that replica.
func (p *store) Survey(ctx context.Context, after string, limit int) (found []drivers.Foreign, more bool, err error) {
	unmanaged, err := runReadOnlyCall(ctx, p, "", "survey", func(o *op) (unmanaged []drivers.Foreign, err error) {
		all, err := o.listVolumes()
		for _, v := range all.volumes {
			if len(v.tags) > 0 {
				continue
			}
			entry := drivers.Foreign{Name: v.Name, Format: o.replicaFormat(), Size: int64(v.Size)}
			if origin := all.findVolume(v.Origin); origin != nil && origin.tags["id"] != "" {
				entry.Name, entry.Replica = unescapeSnapshotName(v.Name), cairn.ReplicaID(origin.tags["id"])
			}
			entry.Unfit = o.unadoptableReason(v)
			unmanaged = append(unmanaged, entry)
		}
		return unmanaged, err
	})
	found, more = drivers.PageOf(unmanaged, after, limit)
	return found, more, err
}
