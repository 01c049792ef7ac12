package replica

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Clients of a readable standby read a complete sync point, never the live data that the standby
// receives into. See DESIGN.md.

const (
	// maxStandbyExports limits the sync points that a standby exports at a time: the newest, plus
	// older ones that requests are still reading. maxStandbyCopyExports is the limit for pools
	// whose snapshots may be full copies.
	maxStandbyExports     = 64
	maxStandbyCopyExports = 4
	// maxStandbyExportAge limits how long a standby keeps exporting an old sync point that clients
	// are still reading. It is counted in newer sync points, and equals an hour at the default
	// interval.
	maxStandbyExportAge = 360
)

// isReadableStandby reports whether the replica is a standby that clients may read, provided that
// the exporter supports it.
func (w *Want) isReadableStandby() bool {
	r := w.Replica
	return w.Readable && r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && r.Want.Keep == (cairn.Divergence{}) && r.Corrupt.Healthy()
}

// hasPublishedLocations reports whether the cluster state lists export locations for the replica's
// current role. Locations from its previous role do not count.
func (w *Want) hasPublishedLocations() bool {
	standby := w.Replica.Role == cairn.RoleStandby
	return slices.ContainsFunc(w.Replica.Have.Locations, func(l cairn.ExportLocation) bool { return l.ReadOnly == standby })
}

// standbyExportSpec returns the read-only export of a standby's sync point.
func (w *Want) standbyExportSpec(snap drivers.SnapshotObject) drivers.ExportSpec {
	rules := slices.Clone(w.Rules)
	for i := range rules {
		rules[i].Level = cairn.AccessRO
	}
	return drivers.ExportSpec{
		ID: drivers.ExportID{Replica: w.Replica.ID, Snapshot: snap.ID}, Share: w.Share.ID, Root: snap.Root, Epoch: w.Replica.Epoch,
		ReadOnly: true, Standby: true, Rules: rules, Squash: w.Squash,
	}
}

// wantedStandbyExports returns the sync points that a standby should export:
//   - the newest one;
//   - the previous one, until the newest is exported;
//   - for a limited time, any that clients are still reading.
//
// Only sync points of the current epoch qualify, because older ones may hold data that a failover
// abandoned.
func wantedStandbyExports(w *Want, h *observation) (list wantedExportList) {
	if !w.isReadableStandby() || !h.CanExportStandby {
		return nil
	}
	limit := maxStandbyCopyExports
	// Allow more exports if snapshots are atomic, because those share their blocks and need little
	// space.
	if h.Info.AtomicSnapshots {
		limit = maxStandbyExports
	}
	newest, served := SyncPoint{}, false
	for _, id := range slices.Backward(filterSyncPoints(readySnapshotIDs(h.Object.Snapshots))) {
		point, _ := ParseSyncPoint(id)
		spec, isServed := h.findExport(id)
		switch {
		case point.Epoch != w.Replica.Epoch:
			continue
		case len(list) == 0:
			newest, served = point, isServed && spec.Epoch == w.Replica.Epoch
		case !isServed:
			continue
		case !served:
			served = true
		case !h.SnapshotsInUse[id] || len(list) == limit || newest.Seq > point.Seq+maxStandbyExportAge:
			continue
		}
		list = append(list, wantedExport{spec: w.standbyExportSpec(*h.findSnapshot(id)), isPublished: w.hasPublishedLocations() || len(list) > 0})
	}
	return list
}

// observeReaders records in have which temporary snapshots and exported sync points are being read.
func (s *subject) observeReaders(ctx context.Context, have *observation) error {
	server, ok := s.exporter(s.want.Share.Protocol).(drivers.StandbyServer)
	have.CanExportStandby, have.SnapshotsInUse = ok, make(map[cairn.SnapshotID]bool)
	if have.Object != nil {
		for _, snap := range have.Object.Snapshots {
			if isTempSnapshot(snap.ID) {
				have.SnapshotsInUse[snap.ID] = s.isPinned(s.id, snap.ID)
			}
		}
	}
	if !ok {
		return nil
	}
	for _, spec := range have.Exports {
		if !spec.Standby {
			continue
		}
		used, err := server.InUse(ctx, spec.ID)
		if err != nil {
			return fmt.Errorf("exports: %w: %w", errExport, err)
		}
		have.SnapshotsInUse[spec.ID.Snapshot] = used
	}
	return nil
}
