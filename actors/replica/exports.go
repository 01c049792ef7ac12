package replica

import (
	"bytes"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// wantedExport is an export as it should be.
type wantedExport struct {
	spec    drivers.ExportSpec
	located bool // clients have been told where it is
}

type wantedExportList []wantedExport

func (l wantedExportList) find(snapshot cairn.SnapshotID) (drivers.ExportSpec, bool) {
	for _, e := range l {
		if e.spec.ID.Snapshot == snapshot {
			return e.spec, true
		}
	}
	return drivers.ExportSpec{}, false
}

// wantedExports is the replica itself, or what a standby shows of itself, and every mounted snapshot that is there. A share in the recycle bin is
// reached by nobody.
func wantedExports(w *Want, h *Have) wantedExportList {
	if w.Share.Deleted() {
		return nil
	}
	list := shown(w, h)
	row, object := w.Replica, h.Object
	if w.serves() {
		list = append(list, wantedExport{
			located: w.told(),
			spec: drivers.ExportSpec{
				ID:          drivers.ExportID{Replica: row.ID},
				Share:       w.Share.ID,
				Root:        object.Root,
				Staging:     object.Staging,
				Epoch:       row.Epoch,
				Size:        min(row.Want.Size, object.Size), // the smaller one while it grows or shrinks
				SectorSize:  w.Share.SectorSize,
				EnforceSize: h.Info.Enforcement == drivers.EnforcedByExporter,
				Rules:       w.Rules,
				Fenced:      w.Fenced,
				Address:     w.Address,
				Squash:      w.Squash,
				Rate:        w.Rate,
				MultiAttach: w.Share.Volume() && !w.Share.Protocol.Traits().Gated && (&cairn.ShareType{Specs: w.Specs}).MultiAttach(),
			},
		})
	}
	for _, s := range w.Snapshots {
		snap := h.snapshot(s.Snapshot)
		version := s.Version
		if s.Want != cairn.Present || !w.serves() {
			version = 0
		}
		if !s.mounted() && version == 0 || snap == nil || !snap.Ready || w.Share.Protocol == "" {
			continue
		}
		list = append(list, wantedExport{
			located: len(s.Locations) > 0 || !s.mounted(),
			spec: drivers.ExportSpec{
				ID:       drivers.ExportID{Replica: row.ID, Snapshot: s.Snapshot},
				Share:    w.Share.ID,
				Root:     snap.Root,
				Epoch:    row.Epoch,
				ReadOnly: true,
				Version:  version,
				Rules:    s.Rules,
				Squash:   w.Squash,
			},
		})
	}
	return list
}

// sameExport reports whether clients would see no difference.
func sameExport(a, b drivers.ExportSpec) bool {
	return a.ID == b.ID && a.Share == b.Share && a.Root == b.Root && a.Staging == b.Staging && a.Epoch == b.Epoch &&
		a.ReadOnly == b.ReadOnly && a.Standby == b.Standby && a.Version == b.Version && a.Size == b.Size && a.EnforceSize == b.EnforceSize && a.Fenced == b.Fenced && a.Address == b.Address && a.Squash == b.Squash && a.Rate == b.Rate &&
		a.MultiAttach == b.MultiAttach && a.SectorSize == b.SectorSize &&
		slices.EqualFunc(a.Rules, b.Rules, sameRule)
}

func sameRule(a, b cairn.AccessRule) bool {
	return a.ID == b.ID && a.Kind == b.Kind && a.Who == b.Who && a.Initiator == b.Initiator && a.UID == b.UID && a.Level == b.Level &&
		bytes.Equal(a.Secret.Salt, b.Secret.Salt) && bytes.Equal(a.Secret.Hash, b.Secret.Hash)
}
