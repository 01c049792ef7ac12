package btrfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// unmanagedPrefix starts the name of an unmanaged snapshot, and no snapshot ID. Both kinds are in
// one directory, because the kernel cannot move a read-only subvolume to another one.
const unmanagedPrefix = "@"

func (s snapshotEntry) isUnmanaged() bool { return strings.HasPrefix(string(s.id), unmanagedPrefix) }

func checkSnapshotNames(snap cairn.SnapshotID, name string) error {
	return cmp.Or(cairn.CheckName("snapshot", string(snap)), cairn.CheckObjectName("snapshot", name))
}

// AdoptSnapshot records the name of an unmanaged snapshot, and then renames it to snap.
func (p *Pool) AdoptSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "adopt snapshot", func(o *op) error {
		if err := checkSnapshotNames(snap, name); err != nil {
			return err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		switch hasSnapshot := f.hasSnapshot(snap); {
		case hasSnapshot && f.Origins[snap] == name:
			return nil
		case hasSnapshot:
			return fmt.Errorf("snapshot %s: was not adopted from %q: %w", snap, name, cairn.ErrExists)
		case f.hasSnapshot(cairn.SnapshotID(name)):
			return fmt.Errorf("snapshot %s: is managed: %w", name, cairn.ErrExists)
		}
		path := o.replicaPath("snapshots", unmanagedPrefix+name)
		if err := f.checkSnapshotAdoptable(path); err != nil {
			return err
		}
		origins := map[cairn.SnapshotID]string{}
		maps.Copy(origins, f.Origins)
		maps.DeleteFunc(origins, func(id cairn.SnapshotID, _ string) bool { return !f.hasSnapshot(id) })
		origins[snap], f.Origins = name, origins
		if err := o.writeMetadata(o.replicaDir(id), f.metadata); err != nil {
			return err
		}
		return o.rename("COMMIT adopt snapshot", path, o.replicaPath("snapshots", string(snap)))
	})
}

func (f observation) hasSnapshot(id cairn.SnapshotID) bool {
	return slices.ContainsFunc(f.snapshots, func(s snapshotEntry) bool { return s.id == id })
}

// checkSnapshotAdoptable verifies that path is a read-only subvolume with the layout of the
// replica's data, which exports, clones and reverts rely on.
func (m *metadata) checkSnapshotAdoptable(path string) error {
	s, err := statSubvolume(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("snapshot %s: %w", path, cairn.ErrNotFound)
	case err != nil:
		return err
	case !s.isReadOnly():
		return fmt.Errorf("snapshot %s: is not read-only: %w", path, cairn.ErrPrecondition)
	}
	for _, dir := range []string{"files", "staging"} {
		if kind, err := pathKind(filepath.Join(path, dir)); err != nil {
			return err
		} else if kind != kindDirectory {
			return fmt.Errorf("snapshot %s: has no directory %s, so it is not a snapshot of the replica's data: %w", path, dir, cairn.ErrPrecondition)
		}
	}
	_, err = os.Lstat(m.exportPath(path))
	return err
}

// ReleaseSnapshot renames a snapshot to an unmanaged one.
func (p *Pool) ReleaseSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error {
	return runWithReplicaLockNoResult(ctx, p, id, "release snapshot", func(o *op) error {
		if err := checkSnapshotNames(snap, name); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil || !f.hasSnapshot(snap) {
			return err
		}
		path := o.replicaPath("snapshots", string(snap))
		release, err := o.claims.Remove(path)
		if err != nil {
			return err
		}
		defer release()
		name = cmp.Or(f.Origins[snap], name)
		err = o.rename("COMMIT release snapshot", path, o.replicaPath("snapshots", unmanagedPrefix+name))
		if errors.Is(err, drivers.ErrForeign) {
			return fmt.Errorf("unmanaged snapshot %s: %w", name, cairn.ErrExists)
		}
		return err
	})
}

// surveySnapshots lists the unmanaged snapshots of all replicas.
func (o *op) surveySnapshots() (found []drivers.Foreign, _ error) {
	entries, err := os.ReadDir(o.path)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		if err := o.ctx.Err(); err != nil {
			return nil, err
		}
		replica := &op{Pool: o.Pool, ctx: o.ctx, id: cairn.ReplicaID(entry.Name())}
		if cairn.CheckName("replica", entry.Name()) != nil {
			continue
		}
		f, err := replica.observeReplica()
		switch {
		case errors.Is(err, drivers.ErrForeign), errors.Is(err, cairn.ErrNotFound), errors.Is(err, cairn.ErrCorrupt):
			continue // The entry is not a replica that could adopt a snapshot.
		case err != nil:
			return nil, err
		}
		for _, s := range f.unmanaged {
			object := drivers.Foreign{Name: strings.TrimPrefix(string(s.id), unmanagedPrefix), Replica: f.ID, Format: drivers.FormatOf(f.Volume), Size: -1}
			if err := f.checkSnapshotAdoptable(replica.replicaPath("snapshots", string(s.id))); err != nil {
				object.Unfit = err.Error()
			}
			found = append(found, object)
		}
	}
	return found, nil
}
