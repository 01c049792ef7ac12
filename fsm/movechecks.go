package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// fullPoolMovesVersion is the command version from which a volume that waits for space, or a replica
// that must leave its node or pool, can move before the replica of its cancelled move is deleted.
const fullPoolMovesVersion = 10

// checkCanMove rejects a move that could not complete.
func (tx *Tx) checkCanMove(share *cairn.Share, from *cairn.Replica, c *MoveShare) error {
	to := c.To.Pool
	last, pool := tx.Move(share.ID), tx.Pool(to)
	mustLeave := tx.Node(from.Node).Draining || tx.Pool(from.Pool).IsRetiring
	isRepair := c.Lost || tx.hasVersion(fullPoolMovesVersion) && (tx.isPrimaryOutOfSpace(share) || mustLeave)
	switch {
	// Only the quota of a share without a desired number depends on the last move's row.
	case last != nil && last.State != cairn.TaskSucceeded && tx.Replica(last.To) != nil && (!isRepair || share.DesiredReplicas == 0):
		if left := tx.Replica(last.To); (tx.Node(left.Node).State == cairn.NodeDown || HasFailedDeletion(left)) && tx.hasVersion(TaskFailuresVersion) {
			return wrapf(cairn.ErrPrecondition, "%s: %s cannot delete the replica that the last move left there; repair the node, or remove that replica with force", share.Ref(), tx.nameNode(left.Node))
		}
		return wrapf(cairn.ErrBusy, "%s: the replica that its last move left in pool %s is still being removed; try again in a moment", share.Ref(), tx.poolLabelByID(last.Target))
	case from.Want.Presence != cairn.Present:
		return wrapf(cairn.ErrPrecondition, "%s: is being removed", from.Ref())
	case pool == nil:
		return notFoundError(cairn.KindPool, to)
	case from.Pool == to && (!c.Lost || !tx.hasVersion(HealingVersion)):
		return wrapf(cairn.ErrInvalid, "%s: is already in pool %s", share.Ref(), tx.poolLabel(pool))
	}
	if sourcePool := tx.Pool(from.Pool); sourcePool.Driver != pool.Driver && tx.MirrorSet(share.ID) == nil {
		if err := tx.checkCrossDriverMove(share, sourcePool, pool); err != nil {
			return err
		}
	}
	// A held move can copy the data first, so that the hosts are detached only for its cutover.
	if err := tx.checkHostsCanFollow(share, pool.Node); err != nil && from.ID == share.Active && !c.Held {
		return err
	}
	if damaged := tx.DamagedReplica(share); c.Lost && damaged != nil && damaged.ID == from.ID && from.ID != share.Active {
		return nil
	}
	if c.Lost {
		return tx.checkReplicaIsLost(share, from)
	}
	return tx.checkNoUniqueData(share, from)
}

// checkCrossDriverMove returns an error unless the share can move between pools of different
// drivers. The share must have a single replica, because replicas use their driver's own streams
// and identify common snapshots by tags that the other driver does not preserve.
func (tx *Tx) checkCrossDriverMove(share *cairn.Share, sourcePool, pool *cairn.Pool) error {
	if !CanMoveAcrossDrivers(sourcePool, pool) {
		return wrapf(cairn.ErrNotSupported, "%s: pool %s with driver %s cannot receive from pool %s with driver %s; move it to another pool with driver %[5]s, or create a new one there and copy the data",
			share.Ref(), tx.poolLabel(pool), pool.Driver, tx.poolLabel(sourcePool), sourcePool.Driver)
	}
	for r := range tx.ReplicasOf(share.ID) {
		if r.ID != share.Active {
			return cairn.CauseSeveralReplicas.Wrap(wrapf(cairn.ErrPrecondition, "%s: has several replicas, and pool %s has another driver; remove the others first, and add them again after the move",
				share.Ref(), tx.poolLabel(pool)), share.Ref())
		}
	}
	return nil
}

// CanMoveAcrossDrivers reports whether both pools support moving replicas between different
// drivers.
func CanMoveAcrossDrivers(a, b *cairn.Pool) bool {
	return slices.Contains(a.Capabilities, cairn.CapExchange) && slices.Contains(b.Capabilities, cairn.CapExchange)
}

// IsCrossDriver reports whether two replicas are in pools of different drivers.
func (v *View) IsCrossDriver(a, b *cairn.Replica) bool {
	from, to := v.Pool(a.Pool), v.Pool(b.Pool)
	return from != nil && to != nil && from.Driver != to.Driver
}

// IsMovingAcrossDrivers reports whether a move to another driver keeps the share from getting standbys.
func (v *View) IsMovingAcrossDrivers(s *cairn.Share) bool {
	if !v.Move(s.ID).Running() || v.MirrorSet(s.ID) != nil {
		return false
	}
	replicas := slices.Collect(v.ReplicasOf(s.ID))
	return v.IsCrossDriver(replicas[0], replicas[len(replicas)-1])
}

// CanAbandonMove reports whether a running move still copies, and can be cancelled on its own.
func (v *View) CanAbandonMove(m *cairn.Move) bool {
	share, to := v.Share(m.Share), v.Replica(m.To)
	return v.StepOf(m) == MoveCopies && !v.isPartOfServerMove(share, m.ID) && v.checkNoUniqueData(share, to) == nil && v.checkMirrorIsSpare(share, to) == nil
}

// checkReplicaIsLost returns an error unless r is a lost standby.
func (tx *Tx) checkReplicaIsLost(share *cairn.Share, r *cairn.Replica) error {
	if node := tx.Node(r.Node); share.Active == r.ID || !tx.IsLost(r) {
		return wrapf(cairn.ErrStale, "%s: is active, or its node %s is up", r.Ref(), node.Name)
	}
	return nil
}
