package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// maxVolumeVersions limits the previous versions of a share on a volume, because each is a mount.
// Windows Server has the same limit.
const maxVolumeVersions = 64

// Mounter mounts the file systems of shares on volumes.
type Mounter interface {
	// Wrap returns an exporter that mounts the exports which have a primary.
	Wrap(cairn.Protocol, drivers.Exporter) drivers.Exporter
	// Use calls use with the files of a snapshot, or of a replica that is not exported.
	Use(ctx context.Context, spec drivers.ExportSpec, use func(root string) error) error
	// Sync writes to the volume what clients have written to an exported replica.
	Sync(context.Context, cairn.ReplicaID) error
}

// syncFiles must precede a snapshot, which would otherwise lack the file system's dirty pages.
func (a *Actor) syncFiles(ctx context.Context, id cairn.ReplicaID) error {
	if a.cfg.Mounter == nil {
		return nil
	}
	return a.cfg.Mounter.Sync(ctx, id)
}

// UseFiles calls use with the files of a local active replica of a share on a volume, or with those
// of its snapshot. Only the restore that creates the share may use the replica itself.
func (a *Actor) UseFiles(ctx context.Context, id drivers.ExportID, use func(root string) error) error {
	view := a.cfg.Viewer.View()
	row, primary := view.Replica(id.Replica), a.findPrimary(id.Replica)
	switch {
	case a.cfg.Mounter == nil:
		return fmt.Errorf("replica %s: this node cannot mount it: %w", id.Replica, cairn.ErrNotSupported)
	case row == nil || primary == nil:
		return fmt.Errorf("replica %s: has not started as the primary: %w", id.Replica, cairn.ErrBusy)
	case id.Snapshot == "" && !view.IsRestoreIncomplete(row.Share):
		return fmt.Errorf("replica %s: is no longer being restored: %w", id.Replica, cairn.ErrStale)
	}
	return a.cfg.Mounter.Use(ctx, drivers.ExportSpec{ID: id, Share: row.Share, Epoch: row.Epoch, Primary: primary, IsNew: isNew(view.Share(row.Share), row)}, use)
}

// writeFiles calls write with the empty directory of a share on a volume that is being restored.
func (a *Actor) writeFiles(ctx context.Context, object drivers.Object, write func(drivers.Object) error) error {
	if _, err := a.waitForPrimary(ctx, object.ID); err != nil {
		return err
	}
	return a.UseFiles(ctx, drivers.ExportID{Replica: object.ID}, func(root string) error {
		// An earlier attempt may have left files.
		entries, err := os.ReadDir(root)
		for _, entry := range entries {
			err = errors.Join(err, os.RemoveAll(filepath.Join(root, entry.Name())))
		}
		if err != nil {
			return err
		}
		object.Root, object.Format = root, cairn.FormatFiles
		return write(object)
	})
}

// isNew reports whether a share on a volume may still need a file system. It becomes available only
// after its first export.
func isNew(s *cairn.Share, r *cairn.Replica) bool {
	return s.IsOnVolume && s.Status == cairn.StatusCreating && s.Source == "" && r.Want.Adopt == ""
}

func isOnVolume(view *fsm.View, id cairn.ReplicaID) bool {
	row := view.Replica(id)
	return row != nil && view.Share(row.Share).IsOnVolume
}

// limitVersions hides all but the newest previous versions.
func limitVersions(snapshots []WantSnapshot) {
	var times []int64
	for _, s := range snapshots {
		if s.Version != 0 {
			times = append(times, s.Version)
		}
	}
	if len(times) <= maxVolumeVersions {
		return
	}
	slices.Sort(times)
	for i := range snapshots {
		if snapshots[i].Version < times[len(times)-maxVolumeVersions] {
			snapshots[i].Version = 0
		}
	}
}

// needsMount reports whether a step would mount the live volume, and so wait for enough mirrors.
func (m *syncStrategy) needsMount(s Step) bool {
	if s.Op != OpExport || s.Snapshot != "" || !m.want.Share.IsOnVolume {
		return false
	}
	spec, isServed := m.have.findExport("")
	return !isServed || spec.Root == "" || !s.Export.Continues(spec)
}

// keepMounts retains the exports of a share on a volume while its primary restarts. Its clients
// then wait, whereas a server without the export would reject them.
func (m *syncStrategy) keepMounts() {
	if spec, isServed := m.have.findExport(""); isServed && m.want.Share.IsOnVolume && spec.Epoch == m.want.Replica.Epoch {
		m.want.primary = spec.Primary
	}
}
