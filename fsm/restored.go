package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A pool goes back in time when its machine or its disk is restored from an older image. Other nodes may then have newer data of the same
// epoch than the active replica. The two commands here keep it: GiveWay while the active replica is not served yet, PutAside later.

// GiveWay makes a standby active that has newer data than the active replica. The node of the active replica says so, before it
// serves the share. That does not need an operator: nobody is served meanwhile, and the older data is kept as well.
type GiveWay struct {
	Node cairn.NodeID // of the active replica
	// To says who takes over, from which sync point. Keep names the snapshot that keeps the older data; "" if there is none.
	To Failover
}

// PutAside has a standby keep its data as a diverged snapshot before it follows an active replica that lacks some of it. An active replica keeps
// data that is from when it was a standby, and then goes on from Keep.Base, its newest sync point.
type PutAside struct {
	Node    cairn.NodeID // of the replica
	Replica cairn.ReplicaID
	Epoch   uint64
	// Keep.Base is the newest snapshot that a standby and its active replica have; "" if there is none. Without Keep.Snapshot the data has been kept,
	// and only snapshots of users are, which the active replica has lost.
	Keep cairn.Keep
}

func (*GiveWay) op() Op           { return OpGiveWay }
func (c *GiveWay) target() string { return "share/" + string(c.To.Share) }

func (*PutAside) op() Op           { return OpPutAside }
func (c *PutAside) target() string { return "replica/" + string(c.Replica) }

func (c *GiveWay) apply(tx *Tx) (string, error) {
	f := c.To
	f.Forced = true
	share, to, err := f.parties(tx)
	if err != nil {
		return "", err
	}
	from := tx.Replica(share.Active)
	if from.Node != c.Node {
		return "", cause(cairn.ErrStale, "%s: its active replica is not on node %s", share.Ref(), c.Node)
	}
	if !to.Corrupt.Healthy() {
		return "", tx.corruptError(share, to)
	}
	if err := f.takeOver(tx, share, to); err != nil {
		return "", err
	}
	if f.Keep == "" {
		tx.stand(tx.Share(share.ID), tx.Replica(from.ID), cairn.ReplicaOutOfSync)
	}
	tx.event("share.restored", share.Project, share.Ref(), share.Name, tx.Node(from.Node).Name, tx.Node(to.Node).Name)
	return string(share.ID), nil
}

func (c *PutAside) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	switch {
	case row == nil || row.Node != c.Node || row.Epoch != c.Epoch:
		return "", cause(cairn.ErrStale, "replica %s: is not on node %s in epoch %d", c.Replica, c.Node, c.Epoch)
	case row.Want.Presence != cairn.Present:
		return "", cause(cairn.ErrPrecondition, "%s: is being removed", row.Ref())
	case row.Want.Keep != (cairn.Keep{}):
		return string(c.Replica), nil
	case row.Role == cairn.RoleActive:
		return string(c.Replica), c.goForward(tx, row)
	}
	share := tx.Share(row.Share)
	found := tx.keepLost(share, row)
	if c.Keep.Snapshot == "" {
		if !found {
			return "", cause(cairn.ErrPrecondition, "%s: the active replica has not said that it lacks a snapshot", row.Ref())
		}
		return string(c.Replica), nil
	}
	if err := checkID(cairn.KindSnapshot, c.Keep.Snapshot); err != nil {
		return "", err
	}
	tx.wantOf(row, func(w *cairn.ReplicaWant) { w.Keep = c.Keep })
	tx.stand(share, tx.Replica(row.ID), cairn.ReplicaOutOfSync)
	tx.event("share.restored/kept", share.Project, share.Ref(), share.Name, tx.Node(tx.Replica(share.Active).Node).Name, tx.Node(row.Node).Name)
	return string(c.Replica), nil
}

// goForward has an active replica keep its data, and go on from a sync point that is newer.
func (c *PutAside) goForward(tx *Tx, row *cairn.Replica) error {
	for _, id := range []cairn.SnapshotID{c.Keep.Snapshot, c.Keep.Base} {
		if err := checkID(cairn.KindSnapshot, id); err != nil {
			return err
		}
	}
	if row.Want.Revert != "" {
		return cause(cairn.ErrStale, "%s: is being taken to snapshot %s already", row.Ref(), row.Want.Revert)
	}
	tx.wantOf(row, func(w *cairn.ReplicaWant) { w.Keep, w.Revert = c.Keep, c.Keep.Base })
	share := tx.Share(row.Share)
	tx.event("share.restored/standby", share.Project, share.Ref(), share.Name, tx.Node(row.Node).Name)
	return nil
}

// keepLost marks the snapshots as diverged that a standby has and the active replica has lost: they stay where they are.
func (tx *Tx) keepLost(share *cairn.Share, standby *cairn.Replica) (found bool) {
	for _, i := range slices.Collect(tx.InstancesOn(standby.ID)) {
		snap, lost := tx.Snapshot(i.Snapshot), tx.Instance(i.Snapshot, share.Active)
		if i.Have != cairn.Present || snap == nil || snap.Status != cairn.StatusAvailable || snap.Diverged || lost == nil || lost.Fault.Code != cairn.FaultMissing {
			continue
		}
		remove(tx, tx.instances, instanceKey(lost.Snapshot, lost.Replica))
		tx.diverge(snap)
		found = true
		tx.event("snapshot.diverged/restored", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(tx.Replica(share.Active).Node).Name, tx.Node(standby.Node).Name)
	}
	if found {
		tx.settleSnapshots(share)
	}
	return found
}
