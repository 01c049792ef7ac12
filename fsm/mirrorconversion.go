package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A retype converts a volume in one command, and its hosts continue. A new set has the active
// replica as its only member, and MinCopies rises with each admission. An ended set leaves its
// standbys to be copied again, because snapshots that they took themselves are no base for a stream.

// EndedMirrorSet returns the last set of a volume that is no longer synchronous, or nil.
func (v *View) EndedMirrorSet(id cairn.ShareID) *cairn.MirrorSet {
	if v.mirrorSets.raw.len() == 0 {
		return nil
	}
	if set := getRow(v.mirrorSets, string(id)); set != nil && set.IsEnded {
		return set
	}
	return nil
}

// ReplicasAfterRetype returns the replicas that a share retains with type t. A synchronous volume
// loses its standbys if t has no replication, because they cannot be removed beforehand.
func (v *View) ReplicasAfterRetype(share *cairn.Share, t *cairn.ShareType) []*cairn.Replica {
	if v.MirrorSet(share.ID) != nil && v.EffectiveType(share, t).Replication == cairn.ReplicationNone {
		return []*cairn.Replica{v.Replica(share.Active)}
	}
	return slices.Collect(v.ReplicasOf(share.ID))
}

// convertReplication starts, changes or ends synchronous replication for a share that has just got
// type t.
func (c *RetypeShare) convertReplication(tx *Tx, share *cairn.Share, t *cairn.ShareType) error {
	isMirrored := tx.MirrorSet(share.ID) != nil
	switch {
	case t.Replication == cairn.ReplicationSync:
	case c.Mirrors != nil:
		return wrapf(cairn.ErrInvalid, "%s: type %s has no mirrors", share.Ref(), t.Name)
	case isMirrored:
		return tx.endMirroring(share, t)
	default:
		return nil
	}
	if !isMirrored {
		if err := tx.startMirroring(share); err != nil {
			return err
		}
	}
	if c.Mirrors != nil {
		for _, where := range *c.Mirrors {
			if _, err := (&AddReplica{Share: share.ID, Replica: where}).apply(tx); err != nil {
				return err
			}
		}
	}
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if n := tx.countNodes(share.ID, func(r *cairn.Replica) bool { return r.Want.Presence == cairn.Present }); n < int64(minCopies) {
		return wrapf(cairn.ErrPrecondition, "%s: type %s has %s=%d, so it needs at least that many replicas, not %d", share.Ref(), t.Name, cairn.SpecMinCopies, minCopies, n)
	}
	set := *tx.MirrorSet(share.ID)
	set.TargetCopies = int64(minCopies)
	putRow(tx, tx.mirrorSets, &set)
	tx.mirrored = append(tx.mirrored, share.ID)
	return nil
}

// startMirroring creates the set of an existing volume. Its standbys become mirrors that have never
// been in sync.
func (tx *Tx) startMirroring(share *cairn.Share) error {
	if err := tx.checkCanStartMirroring(share); err != nil {
		return err
	}
	set := cairn.MirrorSet{Share: share.ID, MinCopies: 1, NeedsRescan: true}
	if old := tx.EndedMirrorSet(share.ID); old != nil {
		// Hosts may remember the old loss counter, and writes may have been lost uncounted since.
		set.Term, set.Epoch, set.Version, set.Losses = old.Term+1, old.Epoch, old.Version+1, old.Losses+1
		set.HarmlessLosses = old.HarmlessLosses
	}
	putRow(tx, tx.mirrorSets, &set)
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.Role == cairn.RoleStandby {
			row := *r
			row.State, row.OutOfSyncAt, row.Want.Discard = cairn.ReplicaOutOfSync, 0, false
			putRow(tx, tx.replicas, &row)
		}
	}
	tx.updateSnapshotStatuses(share)
	if group := tx.Group(share.Group); group != nil {
		return tx.checkGroupFailoverPolicy(group)
	}
	return nil
}

func (tx *Tx) checkCanStartMirroring(share *cairn.Share) error {
	if !share.Fault.Healthy() {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be converted while its active replica has a fault: %s", share.Ref(), share.Fault.Message)
	}
	// The node may be about to export the volume without a primary, which would bypass a new set.
	if old := tx.EndedMirrorSet(share.ID); old != nil && old.IsClosing {
		return wrapf(cairn.ErrBusy, "%s: its last retype is not complete; try again in a moment", share.Ref())
	}
	for r := range tx.ReplicasOf(share.ID) {
		if !r.Corrupt.Healthy() {
			return tx.corruptError(share, r)
		}
		if r.Want.Keep != (cairn.Divergence{}) {
			return wrapf(cairn.ErrBusy, "%s: its replica on node %s has yet to preserve diverged data; wait for that, or remove the replica", share.Ref(), tx.Node(r.Node).Name)
		}
	}
	return nil
}

// finishEndingMirroring records that the active replica has closed its primary.
func (tx *Tx) finishEndingMirroring(id cairn.ShareID) {
	if old := tx.EndedMirrorSet(id); old != nil && old.IsClosing && tx.Replica(tx.Share(id).Active).Settled() {
		set := *old
		set.IsClosing = false
		putRow(tx, tx.mirrorSets, &set)
		tx.markTasksDirty(string(id))
	}
}

// endMirroring ends the set of a volume that has just got type t. The running primary adopts the
// ended set, so requests that wait for mirrors complete.
func (tx *Tx) endMirroring(share *cairn.Share, t *cairn.ShareType) error {
	if err := tx.checkCanEndMirroring(share, t); err != nil {
		return err
	}
	old := tx.MirrorSet(share.ID)
	set := *old
	set.Members, set.Eligible, set.MinCopies, set.TargetCopies = []cairn.ReplicaID{share.Active}, nil, 1, 0
	set.IsEnded, set.IsClosing, set.Version, set.BlockedAt, set.Scrub = true, true, set.Version+1, 0, cairn.ScrubState{}
	set.Registrations = nil
	if tx.hasVersion(unsyncedFailoverVersion) {
		set.EndedAt = tx.meta.At
	}
	putRow(tx, tx.mirrorSets, &set)
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.Role == cairn.RoleActive {
			continue
		}
		row := *r
		row.State, row.OutOfSyncAt, row.IsAsync, row.Want.Discard = cairn.ReplicaOutOfSync, tx.lastCompleteAt(old, r), false, row.Want.Presence == cairn.Present
		putRow(tx, tx.replicas, &row)
		if row.Want.Discard && t.Replication == cairn.ReplicationNone {
			tx.requestStandbyDeletion(share, &row)
		}
	}
	if t.Replication == cairn.ReplicationNone {
		tx.lowerDesiredReplicas(share.ID, 1)
	}
	tx.updateSnapshotStatuses(share)
	return nil
}

// checkCanEndMirroring returns an error unless the standbys can give up their data.
func (tx *Tx) checkCanEndMirroring(share *cairn.Share, t *cairn.ShareType) error {
	active, set := tx.Replica(share.Active), tx.MirrorSet(share.ID)
	// A conversion that cannot start, as in a full pool, can be undone despite its fault.
	mayBeLost := slices.Contains([]cairn.FaultCode{cairn.FaultNodeDown, cairn.FaultPool, cairn.FaultMissing, cairn.FaultCorrupt}, share.Fault.Code)
	if mayBeLost || !share.Fault.Healthy() && (!set.IsConverting() || !set.NeedsRescan) {
		return wrapf(cairn.ErrPrecondition, "%s: needs its mirrors while its active replica has a fault: %s", share.Ref(), share.Fault.Message)
	}
	for r := range tx.ReplicasOf(share.ID) {
		if r.ID == active.ID || r.Want.Presence != cairn.Present {
			continue
		}
		if err := tx.checkNoUniqueData(share, r); err != nil {
			return err
		}
		if clone := tx.cloneInProgressFrom(r); clone != nil {
			return wrapf(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", r.Ref(), clone.Ref())
		}
		// The replica could not delete its data, and so would never become a standby.
		if clone := tx.findLinkedClone(r); clone != nil && t.Replication != cairn.ReplicationNone {
			return wrapf(cairn.ErrInUse, "%s: its clone %s depends on the mirror in pool %s; move the clone's replica out of that pool first", share.Ref(), clone.Name, tx.poolLabelByID(r.Pool))
		}
		if t.Replication != cairn.ReplicationNone && tx.IsCrossDriver(active, r) {
			return wrapf(cairn.ErrPrecondition, "%s: type %s needs one driver for all replicas; move or remove the one in pool %s first", share.Ref(), t.Name, tx.poolLabelByID(r.Pool))
		}
	}
	if tx.hasVersion(ChecksumsVersion) {
		return tx.checkCanDropChecksums(share)
	}
	return nil
}

// advanceConversion moves MinCopies towards TargetCopies, as far as the members allow.
func (tx *Tx) advanceConversion(share *cairn.Share, set *cairn.MirrorSet) {
	if !set.IsConverting() {
		return
	}
	copies := tx.countNodes(share.ID, func(r *cairn.Replica) bool { return r.State != cairn.ReplicaOutOfSync })
	set.MinCopies = min(max(set.MinCopies, copies), set.TargetCopies)
	if set.MinCopies == set.TargetCopies && !set.NeedsRescan {
		set.TargetCopies = 0
	}
}

// convertToMirror makes an asynchronous standby a mirror before its promotion. So does the replica
// that is about to replace it in a move.
func (tx *Tx) convertToMirror(r *cairn.Replica) {
	if !r.IsAsync {
		return
	}
	row := *r
	row.IsAsync = false
	putRow(tx, tx.replicas, &row)
	if move := tx.Move(r.Share); move.Running() && move.From == r.ID {
		tx.convertToMirror(tx.Replica(move.To))
	}
}

// forgetLostMirror records that a mirror without data has never been in sync, so that it cannot be
// promoted once it is created again.
func (tx *Tx) forgetLostMirror(id cairn.ReplicaID) {
	if r := tx.Replica(id); r.Have.Fault.Code == cairn.FaultMissing && r.OutOfSyncAt != 0 {
		row := *r
		row.OutOfSyncAt = 0
		putRow(tx, tx.replicas, &row)
	}
}
