package replica

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// lineage compares the snapshots of a standby with an offer of the active replica. It is pure.
type lineage struct {
	want   *Want
	object drivers.Object
	offer  Offer
}

// ahead returns the newest sync point of the standby if the active replica lacks it, else "".
func (l lineage) ahead() cairn.SnapshotID {
	newest := newestSyncPoint(inOrder(l.object.Snapshots))
	if !l.object.Ready || slices.Contains(l.offer.Keep, newest) {
		return ""
	}
	return newest
}

// mustKeep reports whether the standby has to keep its data before it follows the active replica. What it has put aside is on record until it is
// in sync again. One that was active until then has put aside what it wrote, and with it all older sync points, but not what it has received since.
// Nothing that is older than the base of the offer is missing there.
func (l lineage) mustKeep() bool {
	row, newest := l.want.Replica, l.ahead()
	if !slices.Contains(laterThan(l.object, l.offer.Base), newest) || row.Have.Kept == keepID(row.ID, newest) {
		return false
	}
	point, _ := ParseSyncPoint(newest)
	since := orderOf(l.object, row.Have.Kept) > 0 && orderOf(l.object, newest) > orderOf(l.object, row.Have.Kept)
	return !row.Have.Diverged || point.Epoch == row.Epoch || since
}

// overshoots reports whether the standby has a sync point that the active replica lacks and that is newer than all of that one's. As long as it is
// there, the standby seems to be ahead.
func (l lineage) overshoots() bool {
	return l.offer.Newest != "" && l.ahead() > l.offer.Newest
}

// precedes reports whether what is offered is older than a sync point that both have. Not every driver refuses to receive that, and a snapshot
// in the wrong place would have to go again with the next offer.
func (l lineage) precedes() bool {
	return slices.ContainsFunc(laterThan(l.object, l.offer.Base), func(id cairn.SnapshotID) bool { return slices.Contains(l.offer.Keep, id) })
}

// rewinds reports whether an offer can be taken only after snapshots of users were deleted: nothing is in common any more, or
// one is missing here that is older than others.
func (l lineage) rewinds() bool {
	if l.offer.Base == "" {
		return true
	}
	return slices.ContainsFunc(laterThan(l.object, l.offer.Base), func(id cairn.SnapshotID) bool { return l.want.fed(id) != nil })
}

// fed returns the row of a snapshot that the active replica feeds this one with; nil for every other snapshot.
func (w *Want) fed(id cairn.SnapshotID) *WantSnapshot {
	for i := range w.Snapshots {
		if s := &w.Snapshots[i]; s.Snapshot == id && s.Want == cairn.Present && !s.Diverged {
			return s
		}
	}
	return nil
}

// orderOf is the order of a snapshot of the object; 0 if it is not there.
func orderOf(object drivers.Object, id cairn.SnapshotID) uint64 {
	at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id })
	if at < 0 {
		return 0
	}
	return object.Snapshots[at].Order
}

// laterThan lists the snapshots after base, oldest first: all of them if base is "".
func laterThan(object drivers.Object, base cairn.SnapshotID) []cairn.SnapshotID {
	ids := inOrder(object.Snapshots)
	return ids[slices.Index(ids, base)+1:]
}
