package lvm

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Stat returns the state of one replica. It activates a complete replica that is inactive, for
// example after a reboot.
func (p *store) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	return calls.Stat(ctx, &p.calls, id, func() (drivers.Object, error) {
		o := &op{store: p, ctx: ctx, id: id}
		f, err := o.findReplica()
		if err != nil {
			return drivers.Object{}, err
		}
		return o.activateAndStat(f)
	})
}

// activateAndStat activates a complete replica, mounts it if it is a file share, and returns its
// state.
func (o *op) activateAndStat(f replicaVolumes) (drivers.Object, error) {
	if f.isReady() {
		isActive, err := f.head.isActive()
		if err == nil && !isActive {
			err = o.runLVM("lvchange", "-a", "y", o.lvPath(f.head.Name))
		}
		if err == nil {
			err = o.ensureMounted(&f.head)
		}
		if err != nil {
			return drivers.Object{}, err
		}
	}
	object, err := o.replicaToObject(f)
	if err == nil && f.isReady() && !object.Ready {
		err = fmt.Errorf("%s is missing, though LVM has activated it; is udev running?: %w", f.head.Path, cairn.ErrUnavailable)
	}
	return object, err
}

// List returns all replicas, with one run of lvs. It activates nothing, so an inactive replica is
// not ready until Stat has activated it.
func (p *store) List(ctx context.Context) ([]drivers.Object, error) {
	return runReadOnlyCall(ctx, p, "", "list", func(o *op) ([]drivers.Object, error) {
		all, err := o.listVolumes()
		if err != nil {
			return nil, err
		}
		var objects []drivers.Object
		err = o.forEachReplica(all, func(replicaOp *op, f replicaVolumes) error {
			object, err := replicaOp.replicaToObject(f)
			objects = append(objects, object)
			return err
		})
		if err != nil {
			return nil, err
		}
		return objects, nil
	})
}

// forEachReplica calls do for every replica in a listing, in order of ID.
func (o *op) forEachReplica(all listing, do func(replicaOp *op, f replicaVolumes) error) error {
	// Group the volumes by replica, to avoid scanning the whole listing for each replica.
	groups := make(map[cairn.ReplicaID][]volume)
	for _, v := range all.volumes {
		if v.Pool == o.thin {
			id := cairn.ReplicaID(v.tags["id"] + v.tags["of"])
			groups[id] = append(groups[id], v)
		}
	}
	delete(groups, "")
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		replicaOp := &op{store: o.store, ctx: o.ctx, id: id}
		f, err := replicaOp.replicaFromListing(listing{volumes: groups[id]})
		if errors.Is(err, cairn.ErrPrecondition) {
			// The replica was removed by hand and only its snapshots remain. That must not prevent
			// listing the other replicas.
			continue
		}
		if err == nil {
			err = do(replicaOp, f)
		}
		if err != nil {
			return fmt.Errorf("replica %s: %w", id, err)
		}
	}
	return nil
}

// checkSpec returns an error if this pool cannot create a replica with the given specification.
func (s *store) checkSpec(spec drivers.CreateSpec) error {
	switch volume := spec.Format == cairn.FormatBlock; {
	case volume && s.files != nil:
		return fmt.Errorf("volumes: this thin pool is for file shares only: %w", cairn.ErrNotSupported)
	case !volume && s.files == nil:
		return fmt.Errorf("file shares: this pool is for volumes only; file shares need a thin pool with pool.lvm.filesystem: %w", cairn.ErrNotSupported)
	}
	for _, key := range slices.Sorted(maps.Keys(spec.Specs)) {
		if key == cairn.SpecClear {
			if err := s.checkZeroOnDeleteSpec(spec.Specs[key]); err != nil {
				return err
			}
		} else if strings.HasPrefix(key, "lvm:") {
			return fmt.Errorf("extra spec %s: unknown to this driver: %w", key, cairn.ErrInvalid)
		}
	}
	return cairn.CheckSize(spec.Size)
}

// Create creates an empty replica.
func (p *store) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "create", func(o *op) (drivers.Object, error) {
		return o.ensureReplica(spec, provenance{}, func(pool volume) error {
			if err := o.checkMinSize(spec.Size); err != nil {
				return err
			}
			v, err := o.createThinVolume(spec, pool)
			if err == nil {
				err = o.mkfs()
			}
			if err != nil {
				return err
			}
			return o.markVolumeComplete(v)
		})
	})
}

// createThinVolume creates a thin volume of zeros. The volume is incomplete until
// markVolumeComplete.
func (o *op) createThinVolume(spec drivers.CreateSpec, pool volume, extraTags ...string) (volume, error) {
	size := pool.roundToExtents(spec.Size)
	args := append([]string{"-y", "-W", "n", "-V", formatBytes(size), "--thinpool", o.thin, "-n", string(spec.ID)}, replicaTagArgs(spec, extraTags...)...)
	return newIncompleteVolume(string(spec.ID), size, pool), o.runLVM("lvcreate", append(args, o.group)...)
}

// newIncompleteVolume returns the description of a volume that lvcreate has just created.
func newIncompleteVolume(name string, size int64, like volume) volume {
	return volume{Name: name, Size: number(size), Extent: like.Extent, tags: map[string]string{"state": stateCreating}}
}

// markVolumeComplete removes the tags that mark a volume as incomplete. This is a separate command
// because LVM writes its metadata, including tags, before the kernel creates the volume. An
// lvcreate that is killed in between leaves a volume with no data, or with data from a later time.
func (o *op) markVolumeComplete(v volume) error {
	return o.setTags(&v, "state=", "at=", "receiving=", "base=")
}

// replicaTagArgs returns the lvcreate arguments that tag a new, incomplete replica. Extra tags have
// the form name=value.
func replicaTagArgs(spec drivers.CreateSpec, extraTags ...string) []string {
	return addTagArgs(append([]string{"state=" + stateCreating, "id=" + string(spec.ID), "epoch=" + strconv.FormatUint(spec.Epoch, 10), "size=" + strconv.FormatInt(spec.Size, 10), zeroOnDeleteTag(spec), "label=" + spec.Label}, extraTags...)...)
}

func addTagArgs(all ...string) []string {
	var args []string
	for _, tag := range all {
		if !strings.HasSuffix(tag, "=") { // An empty value means no tag.
			args = append(args, "--addtag", tagPrefix+tag)
		}
	}
	return args
}

// formatBytes formats a size as an LVM argument.
func formatBytes(n int64) string { return strconv.FormatInt(n, 10) + "b" }

// provenance records the snapshot or unmanaged volume that a replica was created from. Together
// with the size, it distinguishes a repeated request from a conflicting one.
type provenance struct {
	source  cairn.SnapshotID
	adopted string
}

// ensureReplica returns the requested replica, and creates it if necessary by calling the build
// function with the thin pool's own volume. An incomplete replica is first removed, unless its
// creation can resume.
func (o *op) ensureReplica(spec drivers.CreateSpec, want provenance, build func(pool volume) error) (drivers.Object, error) {
	if err := o.checkSpec(spec); err != nil {
		return drivers.Object{}, err
	}
	all, err := o.listVolumes()
	if err != nil {
		return drivers.Object{}, err
	}
	f, err := o.replicaFromListing(all)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return drivers.Object{}, err
	default:
		if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
			return drivers.Object{}, err
		}
		if f.isReady() {
			return o.statReplicaIfSpecMatches(f, spec.Size, want)
		}
		if !o.canResumeCreate(f.head, spec, want) {
			if err := o.removeReplica(f); err != nil {
				return drivers.Object{}, err
			}
		}
	}
	var pool volume
	if !o.isThick() {
		if err := o.checkFreeSpace(); err != nil {
			return drivers.Object{}, err
		}
		pool = *all.findVolume(o.thin)
	}
	if err := build(pool); err != nil {
		return drivers.Object{}, err
	}
	if f, err = o.findReplica(); err != nil {
		return drivers.Object{}, err
	}
	return o.activateAndStat(f)
}

// statReplicaIfSpecMatches returns the existing replica if its size and provenance match the
// request, and cairn.ErrExists otherwise.
func (o *op) statReplicaIfSpecMatches(f replicaVolumes, size int64, want provenance) (drivers.Object, error) {
	object, err := o.activateAndStat(f)
	if adopted := f.head.tags["adopted"]; err == nil && (object.Size != size || object.Source != want.source || adopted != want.adopted) {
		return drivers.Object{}, fmt.Errorf("with size %s, source %q and origin %q, not %s, %q and %q: %w",
			cairn.FormatSize(object.Size), object.Source, adopted, cairn.FormatSize(size), want.source, want.adopted, cairn.ErrExists)
	}
	return object, err
}

// Delete removes a volume that has no snapshots.
func (p *store) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete", func(o *op) error {
		all, err := o.listVolumes()
		if err != nil {
			return err
		}
		f, err := o.replicaFromListing(all)
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		// Check for unmanaged snapshots, because lvremove deletes thick snapshots along with their
		// origin.
		for _, v := range all.volumes {
			isOrigin := func(head volume) bool { return v.Origin == head.Name }
			if len(v.tags) == 0 && slices.ContainsFunc(append(f.retired, f.head), isOrigin) {
				return fmt.Errorf("%s is a snapshot of it that Cairn did not create: %w", o.lvPath(v.Name), cairn.ErrInUse)
			}
		}
		return o.removeReplica(f)
	})
}

// removeReplica removes a replica's incomplete snapshots and then the replica. A volume that is
// being adopted or released belongs to the user and only loses its tags.
func (o *op) removeReplica(f replicaVolumes) error {
	for _, v := range f.snapshots {
		if f.isReady() && v.tags["state"] == "" {
			return fmt.Errorf("snapshot %s: %w", v.tags["snapshot"], cairn.ErrInUse)
		}
	}
	for _, v := range slices.Concat(f.snapshots, f.retired) {
		if err := o.removeOrUnmanageVolume(v); err != nil {
			return err
		}
	}
	return o.removeOrUnmanageVolume(f.head)
}

// Resize extends a volume, also while it is in use.
func (p *store) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "resize", func(o *op) error {
		if err := cairn.CheckSize(size); err != nil {
			return err
		}
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		switch current, err := f.head.numericTag("size"); {
		case err != nil:
			return err
		case size < int64(current) && o.files != nil:
			return fmt.Errorf("to %s, from %s: the file system of a share on LVM cannot shrink: %w", cairn.FormatSize(size), cairn.FormatSize(int64(current)), cairn.ErrDataLoss)
		case size < int64(current):
			return fmt.Errorf("to %s, from %s: a volume never shrinks: %w", cairn.FormatSize(size), cairn.FormatSize(int64(current)), cairn.ErrNotSupported)
		}
		return o.growVolume(&f.head, size)
	})
}

// RoundSize returns the size that a replica's device would have after Resize.
func (p *store) RoundSize(ctx context.Context, id cairn.ReplicaID, size int64) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "round the size", func(o *op) (int64, error) {
		f, err := o.findReplica()
		if err != nil {
			return 0, err
		}
		return max(f.head.roundToExtents(size), int64(f.head.Size)), nil
	})
}

// growVolume extends a logical volume to at least size, and records the size in its tag.
func (o *op) growVolume(v *volume, size int64) error {
	if o.isThick() {
		return o.growThickVolume(v, size)
	}
	if to := v.roundToExtents(size); to > int64(v.Size) {
		if err := o.runLVM("lvextend", "-L", formatBytes(to), o.lvPath(v.Name)); err != nil {
			return err
		}
		v.Size = number(to)
	}
	if err := o.growFileSystem(*v); err != nil {
		return err
	}
	return o.setTags(v, "size="+strconv.FormatInt(size, 10))
}

// RecordActive implements drivers.RoleRecorder.
func (p *Pool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "record the active role", func(o *op) error {
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		return o.setTags(&f.head, "active="+strconv.FormatUint(epoch, 10))
	})
}
