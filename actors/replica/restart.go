package replica

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// restoreTimeout is how long exports that do not return may delay the others.
	restoreTimeout = 20 * time.Second
	restorePoll    = 20 * time.Millisecond
)

// MissingExports returns the exports that clients of the node's own server for a protocol may have
// mounted, but that its exporter lacks.
func (a *Actor) MissingExports(ctx context.Context, protocol cairn.Protocol) (missing []drivers.ExportID) {
	v := a.cfg.Viewer.View()
	for row := range v.ReplicasOn(a.cfg.Node) {
		share := v.Share(row.Share)
		if share == nil || share.Protocol != protocol || share.Network != "" || share.Deleted() {
			continue
		}
		w := buildDesiredState(v, row)
		// Clients at a service address reach a share on a volume only once it is exported.
		w.isMirrored = w.isMirrored && w.Address.IsValid()
		if w.shouldExport() && w.hasPublishedLocations() && len(w.Rules) > 0 {
			missing = append(missing, drivers.ExportID{Replica: row.ID})
		}
		for _, s := range w.Snapshots {
			if s.isMounted() && len(s.Locations) > 0 && (!share.IsOnVolume || row.Role == cairn.RoleActive) {
				missing = append(missing, drivers.ExportID{Replica: row.ID, Snapshot: s.Snapshot})
			}
		}
	}
	return slices.DeleteFunc(missing, func(id drivers.ExportID) bool {
		// After an error, the export counts as missing until the next call.
		exports, _ := a.exportTables()[protocol].replicaExports(ctx, id.Replica)
		return slices.ContainsFunc(exports, func(spec drivers.ExportSpec) bool { return spec.ID == id })
	})
}

// WaitForExports waits until no export is missing, or until none has returned for a while. It returns
// those that are still missing.
func (a *Actor) WaitForExports(ctx context.Context, protocol cairn.Protocol) []drivers.ExportID {
	missing := a.MissingExports(ctx, protocol)
	for fewest, progressAt := len(missing), time.Now(); len(missing) > 0 && time.Since(progressAt) < restoreTimeout; {
		// Each check reads all replicas, so it is rarer while many are missing.
		select {
		case <-time.After(restorePoll + time.Duration(len(missing))*time.Millisecond):
		case <-ctx.Done():
			return missing
		}
		if missing = a.MissingExports(ctx, protocol); len(missing) < fewest {
			fewest, progressAt = len(missing), time.Now()
		}
	}
	return missing
}
