package replica

import (
	"bytes"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// wantedExport is the desired state of one export.
type wantedExport struct {
	spec        drivers.ExportSpec
	isPublished bool // The export's locations are already in the cluster state.
}

type wantedExportList []wantedExport

func (l wantedExportList) findBySnapshot(snapshot cairn.SnapshotID) (drivers.ExportSpec, bool) {
	for _, e := range l {
		if e.spec.ID.Snapshot == snapshot {
			return e.spec, true
		}
	}
	return drivers.ExportSpec{}, false
}

// wantedExports returns the exports that the replica should have: the replica itself or a standby's
// sync points, plus each existing snapshot that clients may access. A share in the recycle bin has
// no exports.
func wantedExports(w *Want, h *observation) wantedExportList {
	if w.Share.Deleted() || w.lacksServer() || w.Share.IsOnVolume && w.primary == nil {
		return nil
	}
	list := wantedStandbyExports(w, h)
	row, object := w.Replica, h.Object
	// An export keeps the volume open, and LVM extends a thick one with snapshots only while it is not.
	isExtendedOffline := h.Info.Thick && len(object.Snapshots) > 0 && row.Want.Size > object.Size && len(w.Rules) == 0 && !h.HasResizeFailed
	if w.shouldExport() && !isExtendedOffline {
		list = append(list, wantedExport{
			isPublished: w.hasPublishedLocations(),
			spec: drivers.ExportSpec{
				ID:      drivers.ExportID{Replica: row.ID},
				Share:   w.Share.ID,
				Name:    w.exportName,
				Root:    object.Root,
				Staging: object.Staging,
				Epoch:   row.Epoch,
				// During a resize, enforce the smaller of the old and the new size.
				Size:        min(row.Want.Size, object.Size),
				SectorSize:  w.Share.SectorSize,
				EnforceSize: h.Info.Enforcement == drivers.EnforcedByExporter,
				Rules:       w.Rules,
				Fenced:      w.Fenced,
				Address:     w.Address,
				Squash:      w.Squash,
				SMB:         w.SMB,
				Rate:        w.Rate,
				Primary:     w.primary,
				IsNew:       isNew(w.Share, row),
				DefersSyncs: w.Share.DefersSyncs,
				MultiAttach: w.Share.IsVolume() && !w.Share.Protocol.Traits().Gated && (&cairn.ShareType{Specs: w.Specs}).MultiAttach(),
			},
		})
	}
	for _, s := range w.Snapshots {
		version := s.Version
		if s.Want != cairn.Present || !w.shouldExport() {
			version = 0
		}
		if !s.isMounted() && version == 0 {
			continue
		}
		snap := h.findSnapshot(s.Snapshot)
		if snap == nil || !snap.Ready || w.Share.Protocol == "" {
			continue
		}
		spec := drivers.ExportSpec{
			ID:       drivers.ExportID{Replica: row.ID, Snapshot: s.Snapshot},
			Share:    w.Share.ID,
			Root:     snap.Root,
			Epoch:    row.Epoch,
			ReadOnly: true,
			Version:  version,
			Rules:    s.Rules,
			Squash:   w.Squash,
			Rate:     w.Rate,
		}
		if w.Share.IsVolume() {
			if !w.shouldExport() || s.Diverged {
				continue // Only the replica that serves the volume serves its snapshots.
			}
			spec.Size, spec.SectorSize, spec.Primary = s.size, w.Share.SectorSize, w.primary
			spec.HasExactSize = s.hasExactSize
		}
		list = append(list, wantedExport{spec: spec, isPublished: len(s.Locations) > 0 || !s.isMounted()})
	}
	for i := range list {
		list[i].spec.Server, list[i].spec.HarmlessLosses = w.server, w.harmlessLosses
		if w.Share.IsOnVolume { // Its snapshots are read through the primary, too.
			list[i].spec.Primary, list[i].spec.RolledBackAt = w.primary, w.Share.RolledBackAt
		}
	}
	return list
}

// isSameExport reports whether two exports are indistinguishable to clients.
func isSameExport(a, b drivers.ExportSpec) bool {
	return a.ID == b.ID && a.Share == b.Share && a.Name == b.Name && a.Root == b.Root && a.Staging == b.Staging && a.Epoch == b.Epoch &&
		a.ReadOnly == b.ReadOnly && a.Standby == b.Standby && a.Version == b.Version && a.Size == b.Size && a.EnforceSize == b.EnforceSize && a.Fenced == b.Fenced && a.Address == b.Address && a.Squash == b.Squash && a.Rate == b.Rate &&
		a.MultiAttach == b.MultiAttach && a.SectorSize == b.SectorSize && a.Server == b.Server && a.Primary == b.Primary &&
		a.SMB == b.SMB && a.RolledBackAt == b.RolledBackAt && a.DefersSyncs == b.DefersSyncs && slices.EqualFunc(a.Rules, b.Rules, isSameRule)
}

func isSameRule(a, b cairn.AccessRule) bool {
	return a.ID == b.ID && a.Kind == b.Kind && a.Who == b.Who && a.Initiator == b.Initiator && a.LUN == b.LUN && a.UID == b.UID && a.Level == b.Level && a.IsIncoming() == b.IsIncoming() &&
		a.Account == b.Account && a.NTHash == b.NTHash && a.IsSuspended == b.IsSuspended &&
		bytes.Equal(a.Secret.Salt, b.Secret.Salt) && bytes.Equal(a.Secret.Hash, b.Secret.Hash) &&
		a.IsAdmin == b.IsAdmin && a.HasHome == b.HasHome && slices.Equal(a.Groups, b.Groups)
}
