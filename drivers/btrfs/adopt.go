package btrfs

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Adopt moves the named directory or subvolume into the replica's directory, copies its contents to
// a data subvolume with reflinks, and removes the original. The copy is necessary because a
// directory cannot become a subvolume, and files cannot be renamed into one. Until the copy is
// complete, removing the replica restores the original under its name.
func (p *Pool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "adopt", func(o *op) (drivers.Object, error) {
		if err := pooldir.CheckForeign(name); err != nil {
			return drivers.Object{}, err
		}
		if err := checkSpec(spec); err != nil {
			return drivers.Object{}, err
		}
		want := newMetadata(spec, stateAdopting)
		want.Adopted = name
		f, err := o.observeReplica()
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return drivers.Object{}, err
		}
		if err == nil && f.committed && f.Adopted == name && (f.State == stateAdopting || f.State == stateAdopted) {
			if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
				return drivers.Object{}, err
			}
		} else {
			object, err := o.ensureReplica(spec, want, func(string) error { return o.checkAdoptionSource(want) })
			if err != nil || object.Ready {
				return object, err
			}
			f = observation{metadata: want, committed: true}
		}
		f.Size = spec.Size
		if err := o.continueAdoption(&f); err != nil {
			return drivers.Object{}, o.undoAfterError(err, func() error { return o.removeReplica(f) })
		}
		return o.statReplica()
	})
}

// continueAdoption runs the remaining steps of an adoption, starting from f.State.
func (o *op) continueAdoption(f *observation) error {
	if f.State == stateAdopting {
		if err := o.moveAdoptedDirIntoReplica(f); err != nil {
			return err
		}
		if err := o.copyAdoptedDirToDataSubvolume(f); err != nil {
			return err
		}
		f.State, f.hasData = stateAdopted, true
		if err := o.writeMetadata(o.replicaDir(o.id), f.metadata); err != nil {
			return err
		}
	}
	if err := o.removePath(o.replicaPath("origin")); err != nil {
		return err
	}
	f.State = stateReady
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

func (o *op) moveAdoptedDirIntoReplica(f *observation) error {
	exists, err := pathExists(o.replicaPath("origin"))
	if err != nil || exists {
		return err
	}
	if err := o.checkAdoptionSource(f.metadata); err != nil {
		return err
	}
	return o.rename("take origin in", filepath.Join(o.path, f.Adopted), o.replicaPath("origin"))
}

func (o *op) copyAdoptedDirToDataSubvolume(f *observation) error {
	for _, name := range []string{"aside", "data"} {
		if err := o.removePath(o.replicaPath(name)); err != nil {
			return err
		}
	}
	if err := o.createDataSubvolume(o.replicaPath("aside"), f.metadata); err != nil {
		return err
	}
	if err := o.copyTree(o.replicaPath("origin"), o.replicaPath("aside", "files")); err != nil {
		return err
	}
	return o.rename("place data", o.replicaPath("aside"), o.replicaPath("data"))
}

// copyTree copies the directory from into the empty directory to, and makes the copy durable. Files
// share their blocks where the kernel allows it.
func (o *op) copyTree(from, to string) error {
	err := o.runModifyingStep("copy tree", func() error {
		source, err := tree.Open(unix.AT_FDCWD, from)
		if err != nil {
			return err
		}
		defer source.Release()
		target, err := tree.Open(unix.AT_FDCWD, to)
		if err != nil {
			return err
		}
		defer target.Release()
		return tree.Copier{Do: tree.DoAlways, Reflink: true}.Copy(o.ctx, source, target)
	})
	if err != nil {
		return err
	}
	return o.syncFS()
}

// checkAdoptionSource verifies that the directory to adopt matches the size and format in m.
func (o *op) checkAdoptionSource(m metadata) error {
	if err := o.checkAdoptable(m.Adopted, m.Size); err != nil || !m.Volume {
		return err
	}
	return image.Check(filepath.Join(o.path, m.Adopted), m.Size)
}

// checkAdoptable verifies that name is a directory or subvolume without a Cairn tag, and that its
// data fits in size bytes.
func (o *op) checkAdoptable(name string, size int64) error {
	path := filepath.Join(o.path, name)
	switch kind, err := pathKind(path); {
	case err != nil:
		return err
	case kind == kindAbsent:
		if err := o.checkPoolTag(); err != nil {
			return err
		}
		return fmt.Errorf("directory %s: %w", path, cairn.ErrNotFound)
	case kind == kindOther:
		return fmt.Errorf("%s: is not a directory: %w", path, cairn.ErrInvalid)
	}
	switch m, err := pooldir.ReadMark[metadata](path); {
	case err == nil:
		return fmt.Errorf("%s is tagged as replica %s: %w", path, m.ID, cairn.ErrExists)
	case !errors.Is(err, pooldir.ErrNoMark):
		return err
	}
	used, err := o.sumApparentFileSizes(path)
	if err != nil {
		return err
	}
	return checkUsageFits(used, size)
}

// Release copies the replica's files with reflinks into a plain subvolume, renames that to name,
// and removes the replica.
func (p *Pool) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release", func(o *op) error {
		if err := pooldir.CheckForeign(name); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return o.checkReleased(name)
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		switch {
		case f.isReady():
			err = o.startRelease(&f, name)
		case f.isBeingAdoptedOrReleased(name) && f.committed:
		case f.isBeingAdoptedOrReleased(name): // An earlier Release was interrupted while it removed the replica.
			err = o.checkReleased(name)
		default:
			err = f.checkReady()
		}
		if err != nil {
			return err
		}
		return o.removeReplica(f)
	})
}

// isBeingAdoptedOrReleased reports whether an incomplete replica is being adopted from, or released
// to, the given name.
func (f observation) isBeingAdoptedOrReleased(name string) bool {
	switch f.State {
	case stateAdopting, stateAdopted:
		return f.Adopted == name
	case stateReleasing, stateReleased:
		return f.Released == name
	}
	// An empty state means that the metadata is already removed, so no name is recorded. Accept any
	// name; the caller must verify it.
	return f.State == ""
}

func (o *op) startRelease(f *observation, name string) error {
	if err := f.checkNoSnapshots(); err != nil {
		return err
	}
	to := filepath.Join(o.path, name)
	if exists, err := pathExists(to); err != nil {
		return err
	} else if exists {
		return fmt.Errorf("%s: %w", to, drivers.ErrForeign)
	}
	f.State, f.Released = stateReleasing, name
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

// moveDataToUnmanagedName moves the data of an incomplete adoption or release to its external name.
func (o *op) moveDataToUnmanagedName(f *observation) error {
	switch f.State {
	case stateAdopting:
		if exists, err := pathExists(o.replicaPath("origin")); err != nil || !exists {
			return err
		}
		return o.rename("give origin back", o.replicaPath("origin"), filepath.Join(o.path, f.Adopted))
	case stateAdopted:
		f.State, f.Released = stateReleasing, f.Adopted
		if err := o.writeMetadata(o.replicaDir(o.id), f.metadata); err != nil {
			return err
		}
	}
	if f.State == stateReleasing {
		if err := o.copyDataForRelease(f); err != nil {
			return err
		}
	}
	if f.State != stateReleased {
		return nil
	}
	if exists, err := pathExists(o.replicaPath("out")); err != nil || !exists {
		return err
	}
	return o.rename("COMMIT move data out", o.replicaPath("out"), filepath.Join(o.path, f.Released))
}

func (o *op) copyDataForRelease(f *observation) error {
	if err := o.removePath(o.replicaPath("out")); err != nil {
		return err
	}
	if err := o.createSubvolume(o.replicaPath("out")); err != nil {
		return err
	}
	if err := o.copyTree(o.replicaPath("data", "files"), o.replicaPath("out")); err != nil {
		return err
	}
	f.State = stateReleased
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

// checkReleased returns nil if an untagged directory with that name exists, as after a complete
// release.
func (o *op) checkReleased(name string) error {
	return o.checkAdoptable(name, cairn.MaxSize)
}

// Survey lists the directories and subvolumes that have no Cairn tag, and unmanaged snapshots.
func (p *Pool) Survey(ctx context.Context, after string, limit int) (found []drivers.Foreign, more bool, err error) {
	found, err = runReadOnlyCall(ctx, p, "", "survey", func(o *op) (found []drivers.Foreign, err error) {
		found, more, err = pooldir.Survey(ctx, p.path, p.poolID, after, limit, func(ctx context.Context, dir string) (int64, error) {
			return (&op{Pool: p, ctx: ctx}).sumApparentFileSizes(dir)
		})
		if err != nil {
			return nil, err
		}
		snapshots, err := o.surveySnapshots()
		if more && len(found) > 0 { // The next page starts after the last key, and must skip no directory.
			snapshots = slices.DeleteFunc(snapshots, func(s drivers.Foreign) bool { return s.Key() > found[len(found)-1].Key() })
		}
		found, isCut := drivers.PageOf(append(found, snapshots...), after, limit)
		more = more || isCut
		return found, err
	})
	return found, more, err
}
