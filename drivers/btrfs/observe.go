package btrfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// observation is the state of a replica as read from disk.
type observation struct {
	metadata
	// committed is true if the replica is in the pool directory, and false if it is incomplete and
	// in the work directory.
	committed   bool
	hasData     bool
	data        subvolume
	snapshots   []snapshotEntry // sorted by ID; set only for a committed replica
	unmanaged   []snapshotEntry // like snapshots; their IDs start with unmanagedPrefix
	snapshotDir string
}

// snapshot is a subvolume in a replica's snapshots directory.
type snapshot struct {
	id cairn.SnapshotID
	subvolume
}

// isReady reports whether the replica may be exported to clients.
func (f observation) isReady() bool { return f.committed && f.hasData && f.State == stateReady }

// isDamaged reports whether a ready replica has lost its data. It must never be treated as
// incomplete, because an incomplete replica may be re-created empty.
func (f observation) isDamaged() bool { return f.committed && !f.hasData && f.State == stateReady }

// errMoved means that a concurrent call moved the replica while it was being read.
var errMoved = errors.New("moved by a concurrent call")

// observeReplica reads the state of o's replica. It returns cairn.ErrNotFound only if the replica
// is certainly absent.
func (o *op) observeReplica() (observation, error) {
	// Retry if a concurrent call moves the replica's directory. Each call moves it at most twice.
	const tries = 10
	for range tries {
		f, err := o.observeReplicaOnce()
		if !errors.Is(err, errMoved) {
			return f, err
		}
	}
	return observation{}, fmt.Errorf("%s: %w", o.replicaDir(o.id), errMoved)
}

func (o *op) observeReplicaOnce() (observation, error) {
	f, err := o.observeDir(o.replicaDir(o.id))
	switch {
	case errors.Is(err, pooldir.ErrNoMark):
		return observation{}, fmt.Errorf("%s has no Cairn tag: %w", o.replicaDir(o.id), drivers.ErrForeign)
	case !errors.Is(err, fs.ErrNotExist):
		f.committed = true
		return f, err
	}
	f, err = o.observeDir(o.workDir(o.id))
	switch {
	case errors.Is(err, pooldir.ErrNoMark):
		// A call was interrupted just after creating the directory, or just before removing it.
		return observation{metadata: metadata{ID: o.id}}, nil
	case !errors.Is(err, fs.ErrNotExist):
		return f, err
	}
	if err := o.checkPoolTag(); err != nil {
		return observation{}, err
	}
	if exists, err := pathExists(o.replicaDir(o.id)); err != nil || exists {
		return observation{}, errors.Join(err, errMoved)
	}
	return observation{}, cairn.ErrNotFound
}

// observeDir reads a replica's state from its directory. If files are missing because a concurrent
// call moved the directory, it returns errMoved instead of reporting damage.
func (o *op) observeDir(dir string) (observation, error) {
	info, err := os.Lstat(dir)
	if err != nil {
		return observation{}, err
	}
	f, err := o.readReplicaDir(dir, info.IsDir())
	if err == nil && !f.isDamaged() || err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, pooldir.ErrNoMark) {
		return f, err
	}
	now, statErr := os.Lstat(dir)
	switch {
	case errors.Is(statErr, fs.ErrNotExist):
		return observation{}, errMoved
	case statErr != nil:
		return observation{}, statErr
	case !os.SameFile(info, now):
		return observation{}, errMoved
	case errors.Is(err, fs.ErrNotExist):
		// Do not wrap fs.ErrNotExist, which would mean that the replica is absent.
		return observation{}, fmt.Errorf("%w: %v", cairn.ErrCorrupt, err)
	}
	return f, err
}

func (o *op) readReplicaDir(dir string, isDir bool) (observation, error) {
	if !isDir {
		return observation{}, pooldir.ErrNoMark
	}
	m, err := pooldir.ReadMark[metadata](dir)
	if err != nil {
		return observation{}, err
	}
	if m.ID != o.id {
		return observation{}, fmt.Errorf("%s is tagged as replica %s: %w", dir, m.ID, cairn.ErrCorrupt)
	}
	f := observation{metadata: m, committed: dir == o.replicaDir(o.id)}
	switch f.data, err = statSubvolume(filepath.Join(dir, "data")); {
	case err == nil:
		f.hasData = true
		if f.Volume && f.committed {
			err = f.readVolumeSize(filepath.Join(dir, "data", "files"))
		}
		if err != nil {
			return observation{}, err
		}
	case errors.Is(err, drivers.ErrForeign):
		return observation{}, fmt.Errorf("%w: %v", cairn.ErrCorrupt, err)
	case !errors.Is(err, fs.ErrNotExist):
		return observation{}, err
	}
	if !f.committed {
		return f, nil
	}
	f.snapshotDir = filepath.Join(dir, "snapshots")
	if o.skipsListing {
		_, err = os.Lstat(f.snapshotDir)
		return f, err
	}
	f.snapshots, err = listSnapshots(f.snapshotDir)
	for _, s := range f.snapshots {
		if s.isUnmanaged() {
			f.unmanaged = append(f.unmanaged, s)
		}
	}
	f.snapshots = slices.DeleteFunc(f.snapshots, snapshotEntry.isUnmanaged)
	return f, err
}

// readVolumeSize takes a volume's size from its disk file, so that a resize only has to extend that
// file. A disk file that is missing or smaller than the recorded size has lost data.
func (f *observation) readVolumeSize(files string) error {
	size, _, err := image.Size(files)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, cairn.ErrCorrupt) || err == nil && size < f.Size {
		f.hasData = f.State != stateReady
		return nil
	}
	f.Size = max(f.Size, size)
	return err
}

// observeReadyReplica reads a replica, checks that it is ready, rejects a stale epoch, and removes
// the remains of interrupted calls.
func (o *op) observeReadyReplica(epoch uint64) (observation, error) {
	f, err := o.observeReplica()
	if err != nil {
		return observation{}, err
	}
	if err := f.checkReady(); err != nil {
		return observation{}, err
	}
	if err := o.acceptEpoch(&f, epoch); err != nil {
		return observation{}, err
	}
	return f, o.cleanUpInterruptedCalls(&f)
}

// cleanUpInterruptedCalls removes the remains of an interrupted receive, and completes an
// interrupted revert.
func (o *op) cleanUpInterruptedCalls(f *observation) error {
	received, err := os.ReadDir(o.replicaPath("receive"))
	if err != nil {
		return err
	}
	for _, entry := range received {
		if err := o.removePath(o.replicaPath("receive", entry.Name())); err != nil {
			return err
		}
	}
	aside, err := statSubvolume(o.replicaPath("aside"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	entries, err := listSnapshots(f.snapshotDir)
	if err != nil {
		return err
	}
	for _, entry := range slices.DeleteFunc(entries, snapshotEntry.isUnmanaged) {
		s, err := f.statSnapshot(entry.id)
		if err != nil {
			return err
		}
		// Record an interrupted revert if it has taken effect. A revert swaps the data subvolume
		// with a new copy at the path "aside". If the data subvolume is the newer of the two, the
		// swap has happened.
		if f.data.ParentUUID == s.UUID && f.data.Created > aside.Created && f.Reverted != s.id {
			f.Reverted = s.id
			if err := o.writeMetadata(o.replicaDir(o.id), f.metadata); err != nil {
				return err
			}
		}
	}
	return o.removePath(o.replicaPath("aside"))
}

func (f observation) checkReady() error {
	switch {
	case f.isDamaged():
		return fmt.Errorf("its data is missing: %w", cairn.ErrCorrupt)
	case !f.isReady():
		return fmt.Errorf("partly created or partly removed: %w", cairn.ErrPrecondition)
	}
	return nil
}

// acceptEpoch rejects an epoch lower than the replica's, and persists a higher one before the call
// changes anything else.
func (o *op) acceptEpoch(f *observation, epoch uint64) error {
	if epoch < f.Epoch {
		return fmt.Errorf("epoch %d is below %d: %w", epoch, f.Epoch, cairn.ErrStale)
	}
	if epoch == f.Epoch || !f.committed {
		return nil
	}
	f.Epoch = epoch
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

// findSnapshot returns a ready snapshot, or cairn.ErrNotFound if the replica certainly has none
// with that ID.
func (f observation) findSnapshot(id cairn.SnapshotID) (snapshot, error) {
	if err := cairn.CheckName("snapshot", string(id)); err != nil {
		return snapshot{}, err
	}
	if !f.committed {
		return snapshot{}, fmt.Errorf("snapshot %s: %w", id, cairn.ErrNotFound)
	}
	s, err := f.statSnapshot(id)
	if err == nil && !s.isReadOnly() {
		return snapshot{}, fmt.Errorf("snapshot %s: is no longer read-only, so its contents may have changed: %w", id, cairn.ErrCorrupt)
	}
	return s, err
}

// statSnapshot reads a snapshot of a committed replica. An entry that is not a subvolume is not a
// snapshot.
func (f observation) statSnapshot(id cairn.SnapshotID) (snapshot, error) {
	s, err := statSubvolume(filepath.Join(f.snapshotDir, string(id)))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, drivers.ErrForeign) {
		return snapshot{}, fmt.Errorf("snapshot %s: %w", id, cairn.ErrNotFound)
	}
	return snapshot{id, s}, err
}

// checkNoSnapshots returns cairn.ErrInUse if the replica has any snapshot.
func (f observation) checkNoSnapshots() error {
	if len(f.snapshots) > 0 {
		return fmt.Errorf("has %d snapshots, the first is %s: %w", len(f.snapshots), f.snapshots[0].id, cairn.ErrInUse)
	}
	if len(f.unmanaged) > 0 {
		return fmt.Errorf("has the unmanaged snapshot %s/%s; manage or remove it: %w", f.snapshotDir, f.unmanaged[0].id, cairn.ErrInUse)
	}
	return nil
}

// toDriverObject converts f to a drivers.Object.
func (o *op) toDriverObject(f observation) (drivers.Object, error) {
	if f.isDamaged() {
		return drivers.Object{}, f.checkReady()
	}
	object := drivers.Object{ID: f.ID, Epoch: f.Epoch, Size: f.Size, Reverted: f.Reverted, Source: f.Source, LeftOut: f.LeftOut, Format: drivers.FormatOf(f.Volume), Label: f.Label}
	object.WasActive = f.ActiveEpoch != 0 && f.ActiveEpoch == f.Epoch
	if f.isReady() {
		object.Ready, object.Sealed = true, f.data.isReadOnly()
		object.Root, object.Staging = f.exportPath(o.replicaPath("data")), o.replicaPath("data", "staging")
	}
	object.Snapshots = slices.Grow(object.Snapshots, len(f.snapshots))
	toObject := f.snapshotConverter()
	for _, s := range f.snapshots {
		object.Snapshots = append(object.Snapshots, toObject(s))
	}
	return object, nil
}

// snapshotConverter returns a function that converts a snapshot of f. That function concatenates
// paths, because filepath.Join is slow enough to matter for a thousand snapshots.
func (f observation) snapshotConverter() func(snapshotEntry) drivers.SnapshotObject {
	inside := f.exportPath("/")
	return func(s snapshotEntry) drivers.SnapshotObject {
		object := drivers.SnapshotObject{ID: s.id, Order: s.subvolumeID}
		if s.isReadOnly {
			object.Ready, object.Root = true, f.snapshotDir+"/"+string(s.id)+inside
		}
		return object
	}
}
