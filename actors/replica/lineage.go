package replica

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// lineage compares a standby's snapshots with an offer from the active replica. Its methods have no
// side effects.
type lineage struct {
	want   *Want
	object drivers.Object
	offer  Offer
}

// divergentSyncPoint returns the standby's newest sync point if the active replica lacks it, and
// otherwise "".
func (l lineage) divergentSyncPoint() cairn.SnapshotID {
	newest := newestSyncPoint(readySnapshotIDs(l.object.Snapshots))
	if !l.object.Ready || slices.Contains(l.offer.Keep, newest) {
		return ""
	}
	return newest
}

// mustPreserveData reports whether the standby must preserve its data in a diverged snapshot before
// it follows the active replica. That is the case if it has a sync point after the offer's base
// that the active replica lacks; data up to the base exists on both.
//
// The row records what the standby has preserved until it is in sync again, so nothing is preserved
// twice. A former active replica has preserved its own writes, which covers all older sync points
// but not those that it has received since.
func (l lineage) mustPreserveData() bool {
	row, newest := l.want.Replica, l.divergentSyncPoint()
	if !slices.Contains(snapshotsAfter(l.object, l.offer.Base), newest) || row.Have.Kept == divergedSnapshotID(row.ID, newest) {
		return false
	}
	point, _ := ParseSyncPoint(newest)
	isReceivedSince := snapshotOrder(l.object, row.Have.Kept) > 0 && snapshotOrder(l.object, newest) > snapshotOrder(l.object, row.Have.Kept)
	return !row.Have.Diverged || point.Epoch == row.Epoch || isReceivedSince
}

// isAheadOfActive reports whether the standby has a sync point that the active replica lacks and
// that is newer than all of the active replica's. The standby appears to be ahead until that sync
// point is deleted.
func (l lineage) isAheadOfActive() bool {
	return l.offer.Newest != "" && l.divergentSyncPoint() > l.offer.Newest
}

// isOfferOutOfOrder reports whether the offered snapshot is older than a sync point that both
// replicas have. Not every driver rejects such a stream, and the next offer would have to delete
// the misplaced snapshot again.
func (l lineage) isOfferOutOfOrder() bool {
	return slices.ContainsFunc(snapshotsAfter(l.object, l.offer.Base), func(id cairn.SnapshotID) bool { return slices.Contains(l.offer.Keep, id) })
}

// needsRewind reports whether the standby must delete user snapshots before it can accept the
// offer. Either the replicas have nothing in common, or the standby lacks a snapshot that is older
// than others that it has.
func (l lineage) needsRewind() bool {
	if l.offer.Base == "" {
		return true
	}
	return slices.ContainsFunc(snapshotsAfter(l.object, l.offer.Base), func(id cairn.SnapshotID) bool { return l.want.replicatedSnapshot(id) != nil })
}

// replicatedSnapshot returns the row of a user snapshot that this replica should receive from the
// active replica, or nil for any other snapshot.
func (w *Want) replicatedSnapshot(id cairn.SnapshotID) *WantSnapshot {
	for i := range w.Snapshots {
		if s := &w.Snapshots[i]; s.Snapshot == id && s.Want == cairn.Present && !s.Diverged {
			return s
		}
	}
	return nil
}

// snapshotOrder returns the Order of the object's snapshot, or 0 if the snapshot does not exist.
func snapshotOrder(object drivers.Object, id cairn.SnapshotID) uint64 {
	at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id })
	if at < 0 {
		return 0
	}
	return object.Snapshots[at].Order
}

// snapshotsAfter returns the complete snapshots after base, oldest first. If base is "", it returns
// all of them.
func snapshotsAfter(object drivers.Object, base cairn.SnapshotID) []cairn.SnapshotID {
	ids := readySnapshotIDs(object.Snapshots)
	return ids[slices.Index(ids, base)+1:]
}
