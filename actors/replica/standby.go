package replica

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// What clients may read of a standby is never what it receives into, but a sync point that is complete: see DESIGN.md.

const (
	// shownMost bounds how many sync points a standby shows at a time: the newest, and older ones that requests still read. Where
	// snapshots may be full copies, shownCopies does.
	shownMost   = 64
	shownCopies = 4
	// shownFor is how many sync points later one that is still read is taken away: an hour at the default interval.
	shownFor = 360
)

// shows reports whether clients may read the replica while it is a standby, wherever the exporter can do that.
func (w *Want) shows() bool {
	r := w.Replica
	return w.Readable && r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && r.Want.Keep == (cairn.Keep{}) && r.Corrupt.Healthy()
}

// told reports whether clients have been told of what is exported in this role: locations of another one say nothing.
func (w *Want) told() bool {
	standby := w.Replica.Role == cairn.RoleStandby
	return slices.ContainsFunc(w.Replica.Have.Locations, func(l cairn.ExportLocation) bool { return l.ReadOnly == standby })
}

// standby is the specification by which a sync point is served.
func (w *Want) standby(snap drivers.SnapshotObject) drivers.ExportSpec {
	rules := slices.Clone(w.Rules)
	for i := range rules {
		rules[i].Level = cairn.AccessRO
	}
	return drivers.ExportSpec{
		ID: drivers.ExportID{Replica: w.Replica.ID, Snapshot: snap.ID}, Share: w.Share.ID, Root: snap.Root, Epoch: w.Replica.Epoch,
		ReadOnly: true, Standby: true, Rules: rules, Squash: w.Squash,
	}
}

// shown lists the points in time that a standby is to be read at: the newest sync point, and until that is served the one of
// before; besides, for a while, those that somebody has begun to read. Only those of the standby's own epoch: the active replica of today
// has cut them, so none is of a line that nobody follows any more.
func shown(w *Want, h *Have) (list wantedExportList) {
	if !w.shows() || !h.Shows {
		return nil
	}
	most := shownCopies
	if h.Info.AtomicSnapshots { // which share their blocks
		most = shownMost
	}
	newest, served := SyncPoint{}, false
	for _, id := range slices.Backward(syncPoints(inOrder(h.Object.Snapshots))) {
		point, _ := ParseSyncPoint(id)
		spec, isServed := h.export(id)
		switch {
		case point.Epoch != w.Replica.Epoch:
			continue
		case len(list) == 0:
			newest, served = point, isServed && spec.Epoch == w.Replica.Epoch
		case !isServed:
			continue
		case !served:
			served = true
		case !h.Reading[id] || len(list) == most || newest.Seq > point.Seq+shownFor:
			continue
		}
		list = append(list, wantedExport{spec: w.standby(*h.snapshot(id)), located: w.told() || len(list) > 0})
	}
	return list
}

// readers looks at what of a standby is being read.
func (s *subject) readers(ctx context.Context, have *Have) error {
	server, ok := s.cfg.Exporters[s.want.Share.Protocol].(drivers.StandbyServer)
	have.Shows, have.Reading = ok, make(map[cairn.SnapshotID]bool)
	if have.Object != nil {
		for _, snap := range have.Object.Snapshots {
			have.Reading[snap.ID] = isFrozen(snap.ID) && s.isHeld(s.id, snap.ID)
		}
	}
	if !ok {
		return nil
	}
	for _, spec := range have.Served {
		if !spec.Standby {
			continue
		}
		used, err := server.InUse(ctx, spec.ID)
		if err != nil {
			return fmt.Errorf("exports: %w: %w", errExport, err)
		}
		have.Reading[spec.ID.Snapshot] = used
	}
	return nil
}
