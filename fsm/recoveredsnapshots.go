package fsm

import (
	"time"

	"github.com/cairn-storage/cairn"
)

// A recovery lists the snapshots that the state lacks as diverged. They are not replicated, because
// their sizes and their positions in the share's history are unknown.

// CanRecordSnapshot reports whether a snapshot that was found on a replica lacks a record there and
// can get one.
func (v *View) CanRecordSnapshot(r *cairn.Replica, id cairn.SnapshotID) bool {
	snap := v.Snapshot(id)
	return r.Want.Presence == cairn.Present && v.Instance(id, r.ID) == nil &&
		(snap == nil || snap.Diverged && snap.Share == r.Share && snap.Status == cairn.StatusAvailable)
}

func (r *report) recordRecoveredSnapshot(have *SnapshotHave) {
	size := max(r.share.Size, r.replica.Have.Size) // The share may have grown since this state.
	switch {
	case r.Snapshot(have.Snapshot) != nil:
		putRow(r.Tx, r.instances, &cairn.SnapshotInstance{Snapshot: have.Snapshot, Replica: r.replica.ID, Want: cairn.Present, Have: cairn.Present})
	case have.Cut <= 0:
		r.addDivergedSnapshot(cairn.Divergence{Snapshot: have.Snapshot}, size)
	default:
		row := cairn.Snapshot{
			ID: have.Snapshot, Name: r.unusedSnapshotName("found-" + time.Unix(0, have.Cut).UTC().Format("2006-01-02-150405")), Size: size, CreatedAt: have.Cut,
			Description: "found after a recovery of the cluster; its name is lost",
		}
		r.storeDivergedSnapshot(&row)
		r.emitEvent("snapshot.diverged/found", row.Project, row.Ref(), row.Name, r.share.Name, r.Node(r.replica.Node).Name)
	}
}

// IsSpareDivergedCopy reports whether a standby may give up a diverged snapshot, because the active
// replica has it too.
func (v *View) IsSpareDivergedCopy(r *cairn.Replica, id cairn.SnapshotID) bool {
	share, snap := v.Share(r.Share), v.Snapshot(id)
	if !v.hasVersion(HistoryVersion) || r.ID == share.Active || share.Restored != 0 || snap == nil || !snap.Diverged {
		return false
	}
	i := v.Instance(id, share.Active)
	return i != nil && i.Want == cairn.Present && i.Have == cairn.Present && i.Fault.Healthy()
}

// forgetSpareCopy removes the instance of a standby that was copied again without the snapshot.
func (r *report) forgetSpareCopy(snap *cairn.Snapshot) error {
	removeRow(r.Tx, r.instances, instanceKey(snap.ID, r.replica.ID))
	r.notifyReplicaReconcilers(snap.Share) // Another replica may have to export it now.
	return r.updateSnapshotStatus(&r.share, snap)
}
