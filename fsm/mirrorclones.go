package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// CloneSource returns the replica whose copy of the source snapshot a replica of a synchronous clone
// may clone, or nil. All such copies are equal. That of a temporary snapshot may turn out to be
// missing.
//
// A replica that is added later has none, because users move a linked clone to make it independent.
func (v *View) CloneSource(r *cairn.Replica) *cairn.Replica {
	share := v.Share(r.Share)
	if v.MirrorSet(r.Share) == nil || share.Source == "" || r.CreatedAt != share.CreatedAt || v.CommandVersion() < ChecksumsVersion {
		return nil
	}
	snap, can := v.Snapshot(share.Source), v.Pool(r.Pool).Capabilities
	isTemporary := share.CopyOf != ""
	switch {
	case !slices.Contains(can, cairn.CapClone):
		return nil
	case isTemporary && slices.Contains(can, cairn.CapLinkedClone): // It could never be deleted.
		return nil
	case !isTemporary && (snap == nil || snap.Diverged):
		return nil
	}
	for i := range v.InstancesOf(share.Source) {
		source := v.Replica(i.Replica)
		isUsable := source.Want.Presence == cairn.Present && source.Corrupt.Healthy() && v.MirrorSet(source.Share) != nil
		if source.Pool == r.Pool && isUsable && (isTemporary || i.Want == cairn.Present && i.Have == cairn.Present) {
			return source
		}
	}
	return nil
}

// CanContinueClone reports whether a mirror may replace the failed primary of an unfinished clone,
// provided that it has cloned the source. It lacks no write, because no host has access yet.
func (v *View) CanContinueClone(r *cairn.Replica) bool {
	share, set := v.Share(r.Share), v.MirrorSet(r.Share)
	if share.Status != cairn.StatusCreating || v.CloneSource(r) == nil || v.Task(share.ID).Running() {
		return false
	}
	hasFailed := share.Fault.Code == cairn.FaultNodeDown || set.NeedsRescan && !share.Fault.Healthy()
	// With another member, the volume fails over as usual. The epoch allows only one such change.
	isAlone := len(set.Members)+len(set.Eligible) == 1 && r.Epoch == 1
	// A primary that receives the snapshot may have leftovers that a mirror does not remove.
	return hasFailed && isAlone && r.Role == cairn.RoleStandby && v.CanAdmit(r) && v.CloneSource(v.Replica(share.Active)) != nil
}

func (c *ClaimMirrors) continueClone(tx *Tx) error {
	to := tx.Replica(c.Replica)
	if to == nil || to.Node != c.Node || to.Epoch != c.Epoch || !tx.CanContinueClone(to) {
		return wrapf(cairn.ErrStale, "replica %s: cannot continue a clone", c.Replica)
	}
	share := tx.Share(to.Share)
	tx.switchActiveReplica(share, to, cairn.Divergence{})
	tx.requestRescan(tx.Share(share.ID))
	from := *tx.Replica(share.Active)
	if from.Have.Presence != cairn.Present {
		from.OutOfSyncAt = 0 // It has never been complete, so not even force may promote it.
		putRow(tx, tx.replicas, &from)
	}
	tx.emitEvent("share.failover/handover", share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name, tx.Node(from.Node).Name, share.Fault.Message)
	return nil
}

// findLinkedClone returns a synchronous clone that keeps a replica from deleting its data, or nil.
func (v *View) findLinkedClone(source *cairn.Replica) *cairn.Share {
	if !slices.Contains(v.Pool(source.Pool).Capabilities, cairn.CapLinkedClone) {
		return nil
	}
	for snap := range v.SnapshotsOf(source.Share) {
		for clone := range v.SharesFrom(snap.ID) {
			for r := range v.ReplicasOf(clone.ID) {
				if r.Pool == source.Pool && v.CloneSource(r) != nil {
					return clone
				}
			}
		}
	}
	return nil
}

// requestSnapshotOnMirrors records that the members of a synchronous volume take the temporary
// snapshot of a direct copy too. They clone it, or supply the blocks that are damaged on the primary.
func (tx *Tx) requestSnapshotOnMirrors(origin *cairn.Share, id cairn.SnapshotID) {
	if tx.MirrorSet(origin.ID) == nil || !tx.hasVersion(ChecksumsVersion) {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOf(origin.ID)) {
		if r.State == cairn.ReplicaInSync {
			putRow(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: id, Replica: r.ID, Want: cairn.Present, Have: cairn.Absent})
			tx.updateDesiredState(r, nil)
		}
	}
}
