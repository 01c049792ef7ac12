package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A pool's data is rolled back when its machine or disk is restored from an older image. Standbys
// may then have newer data than the active replica, within the same epoch. Two commands protect the
// newer data. Before the share is exported, GiveWay makes the standby active. After it is exported,
// PutAside preserves the standby's data in a snapshot.

// GiveWay hands the active role to a standby that has newer data than the active replica. The
// active replica's node proposes it before serving the share. No operator is needed, because no
// client is being served and the older data is preserved too.
type GiveWay struct {
	Node cairn.NodeID // node of the active replica
	// To specifies the standby that becomes active, and that standby's sync point. To.Keep is the
	// ID of the snapshot that will preserve the active replica's older data, or "" for no snapshot.
	To Failover
}

// PutAside makes a replica preserve its data as a diverged snapshot, which exists only on that
// replica. There are two cases:
//   - A standby has data that the active replica lacks. It preserves the data and then resumes
//     replication.
//   - An active replica has outdated data from its time as a standby. It preserves the data and
//     then continues from Keep.Base, its newest sync point.
type PutAside struct {
	Node    cairn.NodeID // node that hosts the replica
	Replica cairn.ReplicaID
	Epoch   uint64
	// For a standby, Keep.Base is the newest snapshot that it shares with the active replica, or ""
	// if there is none. An empty Keep.Snapshot means that the data is already preserved; the
	// command then only preserves the user snapshots that the active replica has lost.
	Keep cairn.Divergence
}

func (*GiveWay) opCode() Op                  { return OpGiveWay }
func (c *GiveWay) idempotencyTarget() string { return "share/" + string(c.To.Share) }

func (*PutAside) opCode() Op                  { return OpPutAside }
func (c *PutAside) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *GiveWay) apply(tx *Tx) (string, error) {
	f := c.To
	f.Forced = true
	share, to, err := f.findShareAndTarget(tx)
	if err != nil {
		return "", err
	}
	from := tx.Replica(share.Active)
	if from.Node != c.Node {
		return "", wrapf(cairn.ErrStale, "%s: its active replica is not on node %s", share.Ref(), c.Node)
	}
	if err := tx.checkNotMirrored(share, "it has no sync points"); err != nil {
		return "", err
	}
	if !to.Corrupt.Healthy() {
		return "", tx.corruptError(share, to)
	}
	if to.Want.Discard {
		return "", wrapf(cairn.ErrPrecondition, "%s: is being copied again", to.Ref())
	}
	if err := f.promoteTarget(tx, share, to); err != nil {
		return "", err
	}
	if f.Keep == "" {
		tx.setStandbySyncState(tx.Share(share.ID), tx.Replica(from.ID), cairn.ReplicaOutOfSync)
	}
	tx.emitEvent("share.restored", share.Project, share.Ref(), share.Name, tx.Node(from.Node).Name, tx.Node(to.Node).Name)
	return string(share.ID), nil
}

func (c *PutAside) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	switch {
	case row == nil || row.Node != c.Node || row.Epoch != c.Epoch:
		return "", wrapf(cairn.ErrStale, "replica %s: is not on node %s in epoch %d", c.Replica, c.Node, c.Epoch)
	case tx.MirrorSet(row.Share) != nil:
		return "", tx.checkNotMirrored(tx.Share(row.Share), "it has no sync points")
	case row.Want.Presence != cairn.Present:
		return "", wrapf(cairn.ErrPrecondition, "%s: is being removed", row.Ref())
	case row.Want.Keep != (cairn.Divergence{}):
		return string(c.Replica), nil
	case row.Role == cairn.RoleActive:
		return string(c.Replica), c.rollActiveReplicaForward(tx, row)
	}
	share := tx.Share(row.Share)
	found := tx.preserveLostSnapshots(share, row)
	if c.Keep.Snapshot == "" {
		if !found {
			return "", wrapf(cairn.ErrPrecondition, "%s: the active replica has not reported a missing snapshot", row.Ref())
		}
		return string(c.Replica), nil
	}
	if err := checkID(cairn.KindSnapshot, c.Keep.Snapshot); err != nil {
		return "", err
	}
	tx.updateDesiredState(row, func(w *cairn.ReplicaWant) { w.Keep = c.Keep })
	tx.setStandbySyncState(share, tx.Replica(row.ID), cairn.ReplicaOutOfSync)
	tx.emitEvent("share.restored/kept", share.Project, share.Ref(), share.Name, tx.Node(tx.Replica(share.Active).Node).Name, tx.Node(row.Node).Name)
	return string(c.Replica), nil
}

// rollActiveReplicaForward makes an active replica preserve its data and then continue from a newer
// sync point.
func (c *PutAside) rollActiveReplicaForward(tx *Tx, row *cairn.Replica) error {
	for _, id := range []cairn.SnapshotID{c.Keep.Snapshot, c.Keep.Base} {
		if err := checkID(cairn.KindSnapshot, id); err != nil {
			return err
		}
	}
	if row.Want.Revert != "" {
		return wrapf(cairn.ErrStale, "%s: is already being reverted to snapshot %s", row.Ref(), row.Want.Revert)
	}
	tx.updateDesiredState(row, func(w *cairn.ReplicaWant) { w.Keep, w.Revert = c.Keep, c.Keep.Base })
	share := tx.Share(row.Share)
	tx.emitEvent("share.restored/standby", share.Project, share.Ref(), share.Name, tx.Node(row.Node).Name)
	return nil
}

// preserveLostSnapshots finds the standby's snapshots that the active replica has lost. It marks
// them as diverged, so that the standby retains them, and reports whether it found any.
func (tx *Tx) preserveLostSnapshots(share *cairn.Share, standby *cairn.Replica) (found bool) {
	for _, i := range slices.Collect(tx.InstancesOn(standby.ID)) {
		snap, lost := tx.Snapshot(i.Snapshot), tx.Instance(i.Snapshot, share.Active)
		if i.Have != cairn.Present || snap == nil || snap.Status != cairn.StatusAvailable || snap.Diverged || lost == nil || lost.Fault.Code != cairn.FaultMissing {
			continue
		}
		removeRow(tx, tx.instances, instanceKey(lost.Snapshot, lost.Replica))
		tx.markSnapshotDiverged(snap)
		found = true
		tx.emitEvent("snapshot.diverged/restored", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(tx.Replica(share.Active).Node).Name, tx.Node(standby.Node).Name)
	}
	if found {
		tx.updateSnapshotStatuses(share)
	}
	return found
}
