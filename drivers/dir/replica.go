package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// replicaState is the state of a replica as observed on disk.
type replicaState struct {
	marker
	// isCommitted means that the replica is in its final location. Otherwise it is in the work
	// directory, partly created or partly removed.
	isCommitted bool
	hasData     bool // The data directory exists.
}

// isReady reports whether the replica can be served to clients.
func (f replicaState) isReady() bool { return f.isCommitted && f.hasData }

// isDamaged reports whether a replica that was ready has lost its data. Such a replica must never
// be treated as incomplete, because it would then be re-created empty.
func (f replicaState) isDamaged() bool { return f.isCommitted && !f.hasData && f.State == stateReady }

// findReplica returns the state of o's replica. It returns cairn.ErrNotFound only if the replica is
// certainly absent.
func (o *op) findReplica() (replicaState, error) {
	f, err := o.readReplicaDir(o.replicaDir(o.id))
	switch {
	case errors.Is(err, pooldir.ErrNoMark):
		return replicaState{}, fmt.Errorf("%s has no Cairn marker file: %w", o.replicaDir(o.id), drivers.ErrForeign)
	case !errors.Is(err, fs.ErrNotExist):
		f.isCommitted = true
		return f, err
	}
	f, err = o.readReplicaDir(o.workDir(o.id))
	switch {
	case errors.Is(err, pooldir.ErrNoMark):
		// A creation was interrupted before writing the marker file, or a removal after deleting
		// it.
		return replicaState{marker: marker{ID: o.id}}, nil
	case !errors.Is(err, fs.ErrNotExist):
		return f, err
	}
	if err := o.checkPoolMarker(); err != nil {
		return replicaState{}, err
	}
	return replicaState{}, cairn.ErrNotFound
}

func (o *op) readReplicaDir(dir string) (replicaState, error) {
	info, err := os.Lstat(dir)
	if err != nil {
		return replicaState{}, err
	}
	if !info.IsDir() {
		return replicaState{}, pooldir.ErrNoMark
	}
	m, err := pooldir.ReadMark[marker](dir)
	if err != nil {
		return replicaState{}, err
	}
	if m.ID != o.id {
		return replicaState{}, fmt.Errorf("%s has the marker file of replica %s: %w", dir, m.ID, cairn.ErrCorrupt)
	}
	f := replicaState{marker: m, hasData: true}
	if err := f.checkDataPresent(filepath.Join(dir, "data"), dir == o.replicaDir(o.id)); errors.Is(err, fs.ErrNotExist) {
		f.hasData = false
		// List reads replicas while other calls modify them. If the directory was moved after its
		// marker file was read, the data moved with it and the replica is not damaged.
		if now, err := os.Lstat(dir); err != nil {
			return replicaState{}, err
		} else if !os.SameFile(info, now) {
			return replicaState{}, fmt.Errorf("%s was replaced: %w", dir, fs.ErrNotExist)
		}
	} else if err != nil {
		return replicaState{}, err
	}
	if f.hasData && f.Size > m.Size && dir == o.replicaDir(o.id) {
		// A receive grows the image before its commit. That size must never reach the marker file.
		if in, isPending, err := o.readIntent(m); err != nil {
			return replicaState{}, err
		} else if isPending {
			f.Size = min(f.Size, in.Size)
		}
	}
	if f.hasData {
		// The data directory exists, so the replica is usable: an Adopt has committed, or a Release
		// has not yet.
		f.State = stateReady
	}
	return f, nil
}

// checkDataPresent returns fs.ErrNotExist if the replica's data is missing, or if a ready volume's
// disk image is smaller than the recorded size. If the image is larger, it raises f.Size to match,
// so that extending the image resizes the volume atomically.
func (f *replicaState) checkDataPresent(data string, placed bool) error {
	if !f.Volume || !placed {
		_, err := os.Lstat(data)
		return err
	}
	size, _, err := image.Size(data)
	if errors.Is(err, cairn.ErrCorrupt) || err == nil && size < f.Size && f.State == stateReady {
		return fs.ErrNotExist
	}
	f.Size = max(f.Size, size)
	return err
}

// findReadyReplica finds the replica, checks that it is ready, and rejects a stale epoch with
// acceptEpoch.
func (o *op) findReadyReplica(epoch uint64) (replicaState, error) {
	f, err := o.findReplica()
	if err != nil {
		return replicaState{}, err
	}
	if err := f.checkReady(o.replicaDir(o.id)); err != nil {
		return replicaState{}, err
	}
	return f, o.acceptEpoch(&f, epoch)
}

func (f replicaState) checkReady(home string) error {
	if err := f.checkNotDamaged(home); err != nil {
		return err
	}
	if !f.isReady() {
		return fmt.Errorf("partly created or partly removed: %w", cairn.ErrPrecondition)
	}
	return nil
}

func (f replicaState) checkNotDamaged(home string) error {
	if f.isDamaged() {
		return fmt.Errorf("data is missing from %s: %w", home, cairn.ErrCorrupt)
	}
	return nil
}

// acceptEpoch rejects an epoch below the replica's, and persists a higher one before any work is
// done under it.
func (o *op) acceptEpoch(f *replicaState, epoch uint64) error {
	if epoch < f.Epoch {
		return fmt.Errorf("epoch %d is below %d: %w", epoch, f.Epoch, cairn.ErrStale)
	}
	if epoch == f.Epoch || !f.isCommitted {
		return nil
	}
	f.Epoch = epoch
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// replicaToObject converts a replica's state to a drivers.Object.
func (o *op) replicaToObject(f replicaState) (drivers.Object, error) {
	home := o.replicaDir(o.id)
	if err := f.checkNotDamaged(home); err != nil {
		return drivers.Object{}, err
	}
	object := drivers.Object{ID: f.ID, Epoch: f.Epoch, Size: f.Size, Reverted: f.Reverted, Source: f.Source, LeftOut: f.describeMissingFiles(), Format: drivers.FormatOf(f.Volume), Label: f.Label}
	object.WasActive = f.ActiveEpoch != 0 && f.ActiveEpoch == f.Epoch
	if !f.isCommitted {
		return object, nil
	}
	if f.isReady() {
		object.Ready, object.Root, object.Staging = true, f.exportRoot(filepath.Join(home, "data")), filepath.Join(home, "staging")
	}
	var err error
	if object.Snapshots, err = o.listSnapshots(); err != nil {
		return drivers.Object{}, err
	}
	order := make(map[cairn.SnapshotID]uint64, len(f.Order))
	for i, snap := range f.Order {
		order[snap] = uint64(i + 1)
	}
	for i := range object.Snapshots {
		snap := &object.Snapshots[i]
		if snap.Order = order[snap.ID]; snap.Ready {
			snap.Root = f.exportRoot(snap.Root)
		}
	}
	o.warnings.update(f.marker, object.Snapshots)
	return object, nil
}

// exportRoot returns the path that exporters serve for a data directory: the directory itself, or
// the disk image in it.
func (m *marker) exportRoot(data string) string {
	if m.Volume {
		return image.Path(data)
	}
	return data
}

// listSnapshots returns the snapshots of a committed replica, sorted by ID.
func (o *op) listSnapshots() ([]drivers.SnapshotObject, error) {
	var list []drivers.SnapshotObject
	for _, sub := range []string{"snapshots", "work"} {
		dir := filepath.Join(o.replicaDir(o.id), sub)
		names, err := listNames(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		list = slices.Grow(list, len(names))
		for _, name := range names {
			snap := drivers.SnapshotObject{ID: name}
			if sub == "snapshots" {
				snap.Ready, snap.Root = true, dir+"/"+string(name)
			}
			list = append(list, snap)
		}
	}
	slices.SortFunc(list, func(a, b drivers.SnapshotObject) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return list, nil
}

// listNames returns the sorted names in a directory of snapshots.
func listNames(dir string) ([]cairn.SnapshotID, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	entries, err := f.Readdirnames(0)
	names := make([]cairn.SnapshotID, len(entries))
	for i, entry := range entries {
		names[i] = cairn.SnapshotID(entry)
	}
	slices.Sort(names)
	return names, err
}

// checkNoSnapshots returns cairn.ErrInUse if the replica has a ready snapshot. Incomplete snapshots
// do not count.
func (o *op) checkNoSnapshots() error {
	list, err := o.listSnapshots()
	if err != nil {
		return err
	}
	list = slices.DeleteFunc(list, func(s drivers.SnapshotObject) bool { return !s.Ready })
	if len(list) > 0 {
		return fmt.Errorf("has %d snapshots, the first is %s: %w", len(list), list[0].ID, cairn.ErrInUse)
	}
	return nil
}

// Stat returns the state of one replica without walking its data.
func (p *Pool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, id, "stat", (*op).statReplica)
}

func (o *op) statReplica() (drivers.Object, error) {
	f, err := o.findReplica()
	if err != nil {
		return drivers.Object{}, err
	}
	return o.replicaToObject(f)
}

// List returns all replicas from their marker files, without walking their data. It takes no lock,
// so a replica that is being modified is reported in its momentary state.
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
		want := newMarker(spec, stateReady)
		return o.ensureReplica(spec, &want, func(data string) error {
			if err := o.runModifyingStep("make data", func() error { return mkdirInQuotaProject(data, 0o755, want.Project) }); err != nil || !want.Volume {
				return err
			}
			return o.runModifyingStep("make disk", func() error { return image.Make(data, want.Size) })
		})
	})
}

// newMarker returns the marker of a new replica.
func newMarker(spec drivers.CreateSpec, s state) marker {
	return marker{ID: spec.ID, Epoch: spec.Epoch, Size: spec.Size, Volume: spec.Format == cairn.FormatBlock, State: s, Label: spec.Label}
}

// ensureReplica returns the replica that want describes if it exists. Otherwise it builds the
// replica in the work directory, calls fill to create the data, and renames the replica into place.
// It sets want.Project to the replica's project.
func (o *op) ensureReplica(spec drivers.CreateSpec, want *marker, fill func(data string) error) (drivers.Object, error) {
	if err := checkSpec(spec); err != nil {
		return drivers.Object{}, err
	}
	f, err := o.findReplica()
	switch {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return drivers.Object{}, err
	default:
		if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
			return drivers.Object{}, err
		}
		if f.isReady() || f.isDamaged() {
			return o.statReplicaIfSpecMatches(f, *want)
		}
		if err := o.moveToWorkDir(f); err != nil {
			return drivers.Object{}, err
		}
		if err := o.clearQuotaProjectOfUserData(f.marker); err != nil {
			return drivers.Object{}, err
		}
	}
	// A replica whose directory was removed outside of Cairn may still be open.
	o.cleanups.stop(o.id)
	defer o.volumes.close(o.id)
	want.Project = f.Project
	if err := o.assignQuotaProject(want); err != nil {
		return drivers.Object{}, err
	}
	if err := o.buildReplica(*want, fill); err != nil {
		return drivers.Object{}, o.cleanUpAfterError(err, o.removeWorkDir)
	}
	return o.replicaToObject(replicaState{marker: *want, isCommitted: true, hasData: want.State == stateReady})
}

// statReplicaIfSpecMatches returns the existing replica if it matches want, and cairn.ErrExists
// otherwise.
func (o *op) statReplicaIfSpecMatches(f replicaState, want marker) (drivers.Object, error) {
	object, err := o.replicaToObject(f)
	if err != nil {
		return drivers.Object{}, err
	}
	if f.Volume != want.Volume {
		return drivers.Object{}, fmt.Errorf("as a share instead of a volume, or vice versa: %w", cairn.ErrExists)
	}
	if f.Size != want.Size || f.Source != want.Source || f.Adopted != want.Adopted {
		return drivers.Object{}, fmt.Errorf("with size %s, source %q and origin %q, not %s, %q and %q: %w",
			cairn.FormatSize(f.Size), f.Source, f.Adopted, cairn.FormatSize(want.Size), want.Source, want.Adopted, cairn.ErrExists)
	}
	return object, nil
}

// buildReplica creates the whole replica in the work directory and then renames it into place. The
// marker file of an earlier attempt, and with it the epoch, remains until the new one replaces it.
func (o *op) buildReplica(want marker, fill func(data string) error) error {
	work := o.workDir(o.id)
	if err := o.mkdir("make replica", work); err != nil {
		return err
	}
	if err := o.writeMarker(work, want); err != nil {
		return err
	}
	if err := o.removeAllButMarker(work); err != nil {
		return err
	}
	if err := o.runModifyingStep("make staging", func() error { return mkdirInQuotaProject(filepath.Join(work, "staging"), 0o700, want.Project) }); err != nil {
		return err
	}
	for _, sub := range []string{"snapshots", "work"} {
		if err := o.mkdir("make "+sub, filepath.Join(work, sub)); err != nil {
			return err
		}
	}
	if err := fill(filepath.Join(work, "data")); err != nil {
		return err
	}
	if want.State == stateReady {
		if err := o.growImage(want, filepath.Join(work, "data")); err != nil {
			return err
		}
		if err := o.setQuotaLimit(want.Project, want.Size); err != nil {
			return err
		}
	}
	if err := o.runModifyingStep("sync replica", func() error { return pooldir.Sync(work) }); err != nil {
		return err
	}
	return o.rename("COMMIT place replica", work, o.replicaDir(o.id))
}

// growImage extends a volume's disk image to the volume's size, because the image may be a copy of
// a smaller one.
func (o *op) growImage(m marker, data string) error {
	if !m.Volume {
		return nil
	}
	return o.runModifyingStep("grow disk", func() error { return image.Grow(data, m.Size) })
}

func checkSpec(spec drivers.CreateSpec) error {
	for key := range spec.Specs {
		if strings.HasPrefix(key, "dir:") {
			return fmt.Errorf("extra spec %s: unknown to this driver, which has none: %w", key, cairn.ErrInvalid)
		}
	}
	return cairn.CheckSize(spec.Size)
}
