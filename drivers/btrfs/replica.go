package btrfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Stat returns the state of one replica without walking its files.
func (p *Pool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	return calls.Stat(ctx, &p.calls, id, (&op{Pool: p, ctx: ctx, id: id}).statReplica)
}

func (o *op) statReplica() (drivers.Object, error) {
	f, err := o.observeReplica()
	if err != nil {
		return drivers.Object{}, err
	}
	return o.toDriverObject(f)
}

// List returns the state of all replicas without walking their files.
func (p *Pool) List(ctx context.Context) ([]drivers.Object, error) {
	return runReadOnlyCall(ctx, p, "", "list", func(o *op) ([]drivers.Object, error) {
		return pooldir.List(p.path, p.poolID, func(id cairn.ReplicaID) (drivers.Object, error) {
			return (&op{Pool: p, ctx: ctx, id: id}).statReplica()
		})
	})
}

// Create creates an empty replica.
func (p *Pool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "create", func(o *op) (drivers.Object, error) {
		want := newMetadata(spec, stateReady)
		return o.ensureReplica(spec, want, func(work string) error {
			data := filepath.Join(work, "data")
			if err := o.createDataSubvolume(data, want); err != nil || !want.Volume {
				return err
			}
			return o.runModifyingStep("make disk", func() error { return image.Make(filepath.Join(data, "files"), want.Size) })
		})
	})
}

// createDataSubvolume creates an empty data subvolume with its directories and its limit.
func (o *op) createDataSubvolume(path string, m metadata) error {
	if err := o.createSubvolumeWithDirs(path); err != nil {
		return err
	}
	return o.setQuotaLimit(path, m.quotaLimit())
}

func (o *op) createSubvolumeWithDirs(path string) error {
	if err := o.createSubvolume(path); err != nil {
		return err
	}
	return o.runModifyingStep("make files and staging", func() error {
		return errors.Join(os.Mkdir(filepath.Join(path, "files"), 0o755), os.Mkdir(filepath.Join(path, "staging"), 0o700))
	})
}

// ensureReplica returns the existing replica if it matches want. Otherwise it builds the replica in
// the work directory, where populate creates its data, and commits it with one rename.
func (o *op) ensureReplica(spec drivers.CreateSpec, want metadata, populate func(work string) error) (drivers.Object, error) {
	if err := checkSpec(spec); err != nil {
		return drivers.Object{}, err
	}
	f, err := o.observeReplica()
	switch {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return drivers.Object{}, err
	default:
		if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
			return drivers.Object{}, err
		}
		if f.isReady() || f.isDamaged() {
			return o.statReplicaIfSpecMatches(f, want)
		}
		if err := o.moveToWorkDir(f); err != nil {
			return drivers.Object{}, err
		}
	}
	if err := o.buildReplica(want, populate); err != nil {
		return drivers.Object{}, o.undoAfterError(err, o.removeWorkDir)
	}
	return o.statReplica()
}

// statReplicaIfSpecMatches returns the existing replica if it matches want, and otherwise
// cairn.ErrExists.
func (o *op) statReplicaIfSpecMatches(f observation, want metadata) (drivers.Object, error) {
	if f.Volume != want.Volume {
		return drivers.Object{}, fmt.Errorf("as a share instead of a volume, or the other way round: %w", cairn.ErrExists)
	}
	if f.Size != want.Size || f.Source != want.Source || f.Adopted != want.Adopted {
		return drivers.Object{}, fmt.Errorf("with size %s, source %q and origin %q, not %s, %q and %q: %w",
			cairn.FormatSize(f.Size), f.Source, f.Adopted, cairn.FormatSize(want.Size), want.Source, want.Adopted, cairn.ErrExists)
	}
	return o.toDriverObject(f)
}

// buildReplica creates the complete replica in the work directory and then renames it into the
// pool. The metadata of an earlier attempt is overwritten rather than deleted, so that a crash
// cannot lose the epoch.
func (o *op) buildReplica(want metadata, populate func(work string) error) error {
	work := o.workDir(o.id)
	if err := o.mkdir("make replica", work, 0o700); err != nil {
		return err
	}
	if err := o.writeMetadata(work, want); err != nil {
		return err
	}
	if err := o.clearWorkDir(work); err != nil {
		return err
	}
	err := o.runModifyingStep("make directories", func() error {
		return errors.Join(os.Mkdir(filepath.Join(work, "snapshots"), 0o700), os.Mkdir(filepath.Join(work, "receive"), 0o700))
	})
	if err != nil {
		return err
	}
	if err := populate(work); err != nil {
		return err
	}
	if err := o.syncFS(); err != nil {
		return err
	}
	return o.rename("COMMIT place replica", work, o.replicaDir(o.id))
}

// Delete removes a replica that has no snapshots.
func (p *Pool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete", func(o *op) error {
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
		if err := f.checkNoSnapshots(); err != nil {
			return err
		}
		return o.removeReplica(f)
	})
}

// removeReplica removes a replica in any state. It moves the replica out of the pool atomically and
// then deletes its contents.
func (o *op) removeReplica(f observation) error {
	if err := o.moveToWorkDir(f); err != nil {
		return err
	}
	return o.removeWorkDir()
}

// moveToWorkDir moves a committed replica to the work directory, where it is no longer exported,
// cloned or counted. Data that is being adopted or released belongs to the user, and first gets its
// external name.
func (o *op) moveToWorkDir(f observation) error {
	if !f.committed {
		return nil
	}
	if err := o.moveDataToUnmanagedName(&f); err != nil {
		return err
	}
	if err := o.removeWorkDir(); err != nil {
		return err
	}
	return o.rename("COMMIT take replica away", o.replicaDir(o.id), o.workDir(o.id))
}

// removeWorkDir removes the replica's work directory, its metadata last.
func (o *op) removeWorkDir() error {
	work := o.workDir(o.id)
	if exists, err := pathExists(work); err != nil || !exists {
		return err
	}
	if err := o.clearWorkDir(work); err != nil {
		return err
	}
	return o.removePath(work)
}

// clearWorkDir removes everything in an incomplete replica except its metadata.
func (o *op) clearWorkDir(work string) error {
	for _, sub := range []string{"receive", "snapshots", "."} {
		entries, err := os.ReadDir(filepath.Join(work, sub))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		for _, entry := range entries {
			if entry.Name() == pooldir.ReplicaFile {
				continue
			}
			if err := o.removePath(filepath.Join(work, sub, entry.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// Resize changes the quota limit, and then the size in the metadata. A sealed (read-only) replica
// gets its new limit only when it becomes writable again.
func (p *Pool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "resize", func(o *op) error {
		if err := cairn.CheckSize(size); err != nil {
			return err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil || f.Size == size {
			return err
		}
		if f.Volume {
			return o.extendVolume(f, size)
		}
		if size < f.Size {
			used, err := o.usedBytes(o.replicaPath("data"))
			if err == nil {
				err = checkUsageFits(used, size)
			}
			if err != nil {
				return err
			}
		}
		if !f.data.isReadOnly() {
			if err := o.setQuotaLimit(o.replicaPath("data"), size); err != nil {
				return err
			}
		}
		f.Size = size
		return o.writeMetadata(o.replicaDir(id), f.metadata)
	})
}

// extendVolume grows a volume atomically. A sealed (read-only) volume is replaced by a larger
// read-only copy.
func (o *op) extendVolume(f observation, size int64) error {
	if size < f.Size {
		return fmt.Errorf("a volume cannot shrink: %w", cairn.ErrNotSupported)
	}
	f.Size = size
	if f.data.isReadOnly() {
		return o.replaceData(f, o.replicaPath("data"))
	}
	if err := o.growDisk(f.metadata, o.replicaPath("data")); err != nil {
		return err
	}
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

// growDisk extends a volume's disk file to m.Size. It does nothing for a file share.
func (o *op) growDisk(m metadata, data string) error {
	if !m.Volume {
		return nil
	}
	return o.runModifyingStep("grow disk", func() error { return image.Grow(filepath.Join(data, "files"), m.Size) })
}

// Usage returns the bytes that count against the replica's size: all that its data references,
// whether shared with snapshots or not. It flushes the file system so that recent writes are
// included.
func (p *Pool) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "usage", func(o *op) (int64, error) {
		f, err := o.observeReplica()
		if err != nil {
			return 0, err
		}
		if err := f.checkReady(); err != nil {
			return 0, err
		}
		return o.usedBytes(o.replicaPath("data"))
	})
}

// Seal makes the data read-only, which rejects new opens for writing. It then sets a limit that
// rejects writes to files that are already open.
func (p *Pool) Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "seal", func(o *op) error {
		_, err := o.observeReadyReplica(epoch)
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		return o.blockWritesToSubvolume(o.replicaPath("data"))
	})
}

// blockWritesToSubvolume blocks all writes to a subvolume and flushes earlier ones. It lifts the
// limit first, because the kernel rejects changes to a subvolume that is at its limit.
func (o *op) blockWritesToSubvolume(path string) error {
	s, err := statSubvolume(path)
	if err != nil {
		return err
	}
	if !s.isReadOnly() {
		if err := o.setQuotaLimit(path, unlimited); err != nil {
			return err
		}
		if err := o.setReadOnly(path, true); err != nil {
			return err
		}
	}
	if err := o.setQuotaLimit(path, sealedLimit); err != nil {
		return err
	}
	return o.syncFS()
}

// Unseal makes the data writable again and restores its limit.
func (p *Pool) Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "unseal", func(o *op) error {
		f, err := o.observeReadyReplica(epoch)
		if err != nil || !f.data.isReadOnly() {
			return err
		}
		if err := o.setQuotaLimit(o.replicaPath("data"), unlimited); err != nil {
			return err
		}
		if err := o.setReadOnly(o.replicaPath("data"), false); err != nil {
			return err
		}
		return o.setQuotaLimit(o.replicaPath("data"), f.quotaLimit())
	})
}

func checkSpec(spec drivers.CreateSpec) error {
	for key := range spec.Specs {
		if strings.HasPrefix(key, "btrfs:") {
			return fmt.Errorf("extra spec %s: unknown to this driver, which has none: %w", key, cairn.ErrInvalid)
		}
	}
	return cairn.CheckSize(spec.Size)
}

// RecordActive implements drivers.RoleRecorder.
func (p *Pool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "record the active role", func(o *op) error {
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		f.ActiveEpoch = epoch
		return o.writeMetadata(o.replicaDir(id), f.metadata)
	})
}
