package samba

import (
	"context"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// version is a snapshot that Windows clients see under Previous Versions. Its directory (root) is
// mounted at the path in the point field.
type version struct{ root, point string }

// reconcileSnapshotMount mounts or unmounts the named snapshot as a previous version of its share.
func (e *Exporter) reconcileSnapshotMount(ctx context.Context, name string) error {
	e.mu.Lock()
	entry, _ := e.record.ServedAs(name)
	old, mounted := e.versions[name]
	e.mu.Unlock()
	wanted := entry.Spec.Version != 0
	if mounted && (!wanted || old.root != entry.Spec.Root) {
		if err := e.unmountVersion(ctx, old.point); err != nil {
			return err
		}
		e.mu.Lock()
		delete(e.versions, name)
		e.mu.Unlock()
		mounted = false
	}
	if !wanted || mounted {
		return nil
	}
	next := e.allocateSnapshotMountPoint(name, entry.Spec)
	err := ensureBindMount(next.root, next.point, true)
	if err != nil { // Forget the mount, so that the next call retries it.
		e.mu.Lock()
		delete(e.versions, name)
		e.mu.Unlock()
	}
	return err
}

// allocateSnapshotMountPoint reserves a unique mount point for a snapshot. Names have a resolution
// of one second, so it advances the time on a collision.
func (e *Exporter) allocateSnapshotMountPoint(name string, spec drivers.ExportSpec) version {
	e.mu.Lock()
	defer e.mu.Unlock()
	taken := make(map[string]bool)
	for _, other := range e.versions {
		taken[other.point] = true
	}
	at := time.Unix(0, spec.Version).UTC()
	for taken[e.snapshotMountPath(spec.Share, at)] {
		at = at.Add(time.Second)
	}
	next := version{spec.Root, e.snapshotMountPath(spec.Share, at)}
	e.versions[name] = next
	return next
}

// snapshotMountPath returns the path at which vfs_shadow_copy2(8) expects the share's snapshot from
// the given time.
func (e *Exporter) snapshotMountPath(share cairn.ShareID, at time.Time) string {
	return filepath.Join(e.server.dir, versionsDir, string(share), at.Format("@GMT-2006.01.02-15.04.05"))
}
