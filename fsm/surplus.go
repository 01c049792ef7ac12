package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// SurplusStandby returns a replica that a repair has replaced but retained, once the share no longer
// needs it. If the last move's old replica has become active, its replacement is surplus instead.
// Otherwise it returns nil.
func (v *View) SurplusStandby(s *cairn.Share) *cairn.Replica {
	move := v.Move(s.ID)
	if move == nil || move.Running() || s.DesiredReplicas == 0 || v.CountReplicas(s) <= int(s.DesiredReplicas) {
		return nil
	}
	if move.Lost && move.State == cairn.TaskSucceeded && v.isRetained(move.From) {
		from := v.Replica(move.From)
		if from.ID == s.Active && v.isRetained(move.To) {
			from = v.Replica(move.To)
		}
		if v.canDiscard(s, from) {
			return from
		}
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.IsReplaced && r.Want.Presence == cairn.Present && v.hasEquivalent(r) && v.canDiscard(s, r) {
			return r
		}
	}
	return nil
}

// canDiscard reports whether a standby has no unique data, and all other replicas work.
func (v *View) canDiscard(s *cairn.Share, standby *cairn.Replica) bool {
	if standby.ID == s.Active || v.MustRetain(s, standby) || v.cloneInProgressFrom(standby) != nil ||
		v.CheckLocks(s.ID, cairn.TaskMove) != nil || v.checkMirrorIsSpare(s, standby) != nil {
		return false
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.ID != standby.ID && r.Want.Presence == cairn.Present && (r.DisplayState() == cairn.ReplicaOutOfSync || v.IsLost(r)) {
			return false
		}
	}
	return true
}

// hasEquivalent reports whether another replica serves the same purpose. The replacement itself may
// have been removed since.
func (v *View) hasEquivalent(r *cairn.Replica) bool {
	return slices.ContainsFunc(slices.Collect(v.ReplicasOf(r.Share)), func(other *cairn.Replica) bool {
		return other.ID != r.ID && other.Want.Presence == cairn.Present && other.IsAsync == r.IsAsync && v.IsOffSite(other) == v.IsOffSite(r)
	})
}

func (tx *Tx) setReplaced(id cairn.ReplicaID, isReplaced bool) {
	if r := tx.Replica(id); r != nil && r.IsReplaced != isReplaced && tx.hasVersion(HealingVersion) {
		row := *r
		row.IsReplaced = isReplaced
		putRow(tx, tx.replicas, &row)
		tx.resetVerification(id, 0)
	}
}

// clearReplacedUnlessSurplus makes replaced replicas ordinary ones if the share needs them all.
func (tx *Tx) clearReplacedUnlessSurplus(s *cairn.Share) {
	for _, r := range slices.Collect(tx.ReplicasOf(s.ID)) {
		if r.IsReplaced && tx.CountReplicas(s) <= int(s.DesiredReplicas) {
			tx.setReplaced(r.ID, false)
		}
	}
}

// recordPurpose stores why the command's standby was added, and adjusts the share's numbers.
func (c *AddReplica) recordPurpose(tx *Tx, share *cairn.Share, isPinned bool) error {
	row := *tx.Replica(c.Replica.ID)
	if c.Replaces != "" {
		lost := tx.Replica(c.Replaces)
		if lost == nil || lost.Share != share.ID || lost.Want.Presence != cairn.Present || !tx.Move(share.ID).Running() || tx.IsReplacedByMove(lost) {
			return wrapf(cairn.ErrStale, "%s: no move delays the rebuild of replica %q", share.Ref(), c.Replaces)
		}
		if err := tx.checkReplicaIsLost(share, lost); err != nil {
			return err
		}
		row.IsAsync, row.IsPinned = lost.IsAsync, lost.IsPinned
		putRow(tx, tx.replicas, &row)
		tx.setReplaced(lost.ID, true)
		return nil
	}
	if row.IsAsync, row.IsPinned = c.IsAsync && tx.MirrorSet(share.ID) != nil, isPinned; row.IsAsync || row.IsPinned {
		putRow(tx, tx.replicas, &row)
	}
	tx.countMissingAsyncStandby(&row, -1)
	tx.clearMissingZone(&row)
	return tx.raiseDesiredReplicas(share.ID, min(tx.CountReplicas(share), int(share.DesiredReplicas)+1, MaxReplicas))
}
