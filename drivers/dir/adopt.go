package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Adopt turns the named directory into a replica. It first creates an empty replica and then moves
// the directory into it with one rename. Before that rename the directory's data is unchanged, and
// after it the replica is ready.
func (p *Pool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "adopt", func(o *op) (drivers.Object, error) {
		if err := pooldir.CheckForeign(name); err != nil {
			return drivers.Object{}, err
		}
		want := newMarker(spec, stateAdopting)
		want.Adopted = name
		object, err := o.ensureReplica(spec, &want, func(string) error {
			if err := o.checkAdoptable(name, spec.Size); err != nil {
				return err
			}
			if want.Volume {
				if err := image.Check(filepath.Join(o.path, name), spec.Size); err != nil {
					return err
				}
			}
			return o.checkNoQuotaProject(filepath.Join(o.path, name))
		})
		if err != nil || object.Ready {
			return object, err
		}
		if err := o.moveDataIntoReplica(want, name); err != nil {
			return drivers.Object{}, o.cleanUpAfterError(err, func() error { return o.removeReplica(replicaState{marker: want, isCommitted: true}) })
		}
		want.State = stateReady
		if err := o.writeMarker(o.replicaDir(o.id), want); err != nil {
			return drivers.Object{}, err
		}
		return o.replicaToObject(replicaState{marker: want, isCommitted: true, hasData: true})
	})
}

// moveDataIntoReplica applies the replica's quota project and limit to the named directory, and
// then renames it to be the replica's data directory.
func (o *op) moveDataIntoReplica(m marker, name string) error {
	from := filepath.Join(o.path, name)
	if m.Project != 0 {
		if err := o.setTreeQuotaProject(from, 0, m.Project); err != nil {
			return err
		}
	}
	if err := o.setQuotaLimit(m.Project, m.Size); err != nil {
		return err
	}
	return o.rename("COMMIT move data in", from, filepath.Join(o.replicaDir(o.id), "data"))
}

// checkAdoptable checks that name is an unmanaged directory with at most size bytes of data.
func (o *op) checkAdoptable(name string, size int64) error {
	path := filepath.Join(o.path, name)
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := o.checkPoolMarker(); err != nil {
			return err
		}
		return fmt.Errorf("directory %s: %w", path, cairn.ErrNotFound)
	case err != nil:
		return err
	case !info.IsDir():
		return fmt.Errorf("%s: is not a directory: %w", path, cairn.ErrInvalid)
	}
	switch m, err := pooldir.ReadMark[marker](path); {
	case err == nil:
		return fmt.Errorf("%s has the marker file of replica %s: %w", path, m.ID, cairn.ErrExists)
	case !errors.Is(err, pooldir.ErrNoMark):
		return err
	}
	return o.checkDirFits(path, size)
}

// Release is the reverse of Adopt. It records the release in the marker file, moves the data out
// with one rename, and removes the rest of the replica.
func (p *Pool) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release", func(o *op) error {
		if err := pooldir.CheckForeign(name); err != nil {
			return err
		}
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return o.checkReleased(name)
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		if err := f.checkNotDamaged(o.replicaDir(id)); err != nil {
			return err
		}
		switch {
		case f.isReady():
			err = o.moveDataOutOfReplica(&f, name)
		case f.isDataAtUnmanagedName(name):
			err = o.checkReleased(name)
		default:
			err = f.checkReady(o.replicaDir(id))
		}
		if err != nil {
			return err
		}
		return o.removeReplica(f)
	})
}

// isDataAtUnmanagedName reports whether an incomplete replica's data is in the unmanaged directory
// with the given name. That is the case after a release has moved the data out, and before an
// adoption has moved it in.
func (f replicaState) isDataAtUnmanagedName(name string) bool {
	switch f.State {
	case stateReleasing:
		return f.Released == name
	case stateAdopting:
		return f.Adopted == name
	}
	// An empty state means that a removal was interrupted after it deleted the marker file. No name
	// is recorded then, so accept the caller's.
	return f.State == ""
}

func (o *op) moveDataOutOfReplica(f *replicaState, name string) error {
	if err := o.checkNoSnapshots(); err != nil {
		return err
	}
	to := filepath.Join(o.path, name)
	if _, err := os.Lstat(to); err == nil {
		return fmt.Errorf("%s: %w", to, drivers.ErrForeign)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f.State, f.Released = stateReleasing, name
	if err := o.writeMarker(o.replicaDir(o.id), f.marker); err != nil {
		return err
	}
	f.hasData = false
	return o.rename("COMMIT move data out", filepath.Join(o.replicaDir(o.id), "data"), to)
}

// checkReleased returns nil if an unmanaged directory of that name exists, as after a completed
// release.
func (o *op) checkReleased(name string) error {
	return o.checkAdoptable(name, cairn.MaxSize)
}

// Survey lists the unmanaged directories, which have no marker file.
func (p *Pool) Survey(ctx context.Context, after string, limit int) (found []drivers.Foreign, more bool, err error) {
	found, err = runReadOnlyCall(ctx, p, "", "survey", func(o *op) (found []drivers.Foreign, err error) {
		found, more, err = pooldir.Survey(ctx, p.path, p.poolID, after, limit, func(ctx context.Context, dir string) (int64, error) {
			return (&op{Pool: p, ctx: ctx}).apparentSize(dir)
		})
		return found, err
	})
	return found, more, err
}
