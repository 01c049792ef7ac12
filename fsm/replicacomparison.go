package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// This file chooses the replica with which a share continues after RestoreState or RecoverQuorum.

// hasReportedSinceRestore reports whether a replica has reported its state since the cluster was
// restored. A report of a read failure does not count.
func hasReportedSinceRestore(r *cairn.Replica) bool {
	return r.Have.Generation == r.Generation && (r.Have.Fault.Healthy() || r.Have.Fault.Code == cairn.FaultMissing)
}

func isUnreported(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && !hasReportedSinceRestore(r)
}

func hasReportedData(r *cairn.Replica) bool {
	return hasReportedSinceRestore(r) && isPresentAndHealthy(r)
}

// recoveryObstacle returns why a recovering share cannot continue yet, or "".
func (tx *Tx) recoveryObstacle(share *cairn.Share) string {
	if share.Restored == 0 {
		return ""
	}
	replicas := slices.Collect(tx.ReplicasOf(share.ID))
	active := tx.Replica(share.Active)
	best, _ := tx.findLastActiveReplica(active)
	unsearched := tx.poolsToSearch(share)
	switch i := slices.IndexFunc(replicas, isUnreported); {
	case i >= 0 && !share.Recovery.IsAfterQuorumLoss:
		return fmt.Sprintf("is not served since the cluster was restored from a backup: node %s has a replica that may be newer, and has to say so first", tx.Node(replicas[i].Node).Name)
	case i >= 0 && !tx.hasAllAcknowledgedWrites(share, best):
		if lost := slices.IndexFunc(replicas, func(r *cairn.Replica) bool { return isUnreported(r) && tx.Node(r.Node).Lost }); lost >= 0 {
			return fmt.Sprintf("is not served since the cluster lost its quorum: node %s has a replica that may be newer; rejoin or remove that node, or promote a replica by force", tx.Node(replicas[lost].Node).Name)
		}
		return fmt.Sprintf("is not served since the cluster lost its quorum: node %s has yet to report the state of its replica", tx.Node(replicas[i].Node).Name)
	case len(unsearched) > 0 && !tx.hasAllAcknowledgedWrites(share, best):
		return fmt.Sprintf("is not served since the recovery of the cluster: pool %s may have a newer replica, and has not been searched; rejoin or remove its node, or promote a replica by force", tx.poolLabel(unsearched[0]))
	case tx.hasVersion(HistoryVersion) && (best.Have.Presence != cairn.Present || best.Have.History.IsPartial && best.Have.Synced == ""):
		return "is not served since the recovery of the cluster, because no replica is complete; restore a backup, or promote a replica by force to read what it has"
	case active.Have.Fault.Code == cairn.FaultMissing && best.Have.History.IsKnown() && !best.Have.History.IsSource && !best.Have.Led:
		return fmt.Sprintf("is not served since the recovery of the cluster: its active replica is gone from node %s, and may have moved; manage it if it is an orphan, or promote the replica on node %s by force",
			tx.Node(active.Node).Name, tx.Node(best.Node).Name)
	case i < 0 && len(unsearched) == 0 && tx.hasFollowedUnknownReplica(share, best):
		return fmt.Sprintf("is not served since the recovery of the cluster: the replica that was active last is in no known pool, and may be on a node that joined later; restore a newer state, or promote the replica on node %s by force",
			tx.Node(best.Node).Name)
	}
	return ""
}

// hasFollowedUnknownReplica reports whether best has data from a term after the recovered state, in
// which none of the known replicas can have been active.
func (v *View) hasFollowedUnknownReplica(share *cairn.Share, best *cairn.Replica) bool {
	set, term, known := v.MirrorSet(share.ID), best.Have.History.Term, share.Recovery.Epoch
	if set != nil {
		known = set.StoredTerm
	}
	if share.Recovery.Epoch == 0 || share.Recovery.HasLostReplicas || best.Have.History.IsConverted || term <= known {
		return false
	}
	return !slices.ContainsFunc(slices.Collect(v.ReplicasOf(share.ID)), func(r *cairn.Replica) bool {
		// An asynchronous replica forgets its role when its epoch rises.
		h := r.Have.History
		return h.Term >= term && (h.IsSource || r.Have.Led || set == nil && r.Have.Epoch > term)
	})
}

// hasAllAcknowledgedWrites reports whether a synchronous volume need not wait for the nodes whose
// data is unknown: they are too few to have acknowledged a write, and best has all writes of the others.
func (v *View) hasAllAcknowledgedWrites(share *cairn.Share, best *cairn.Replica) bool {
	set, unknown := v.MirrorSet(share.ID), make(map[cairn.NodeID]bool)
	if set == nil || share.Recovery.HasLostReplicas || !hasReportedData(best) || best.Have.History.IsConverted {
		return false
	}
	for r := range v.ReplicasOf(share.ID) {
		switch history := r.Have.History; {
		case isUnreported(r) && !v.Node(r.Node).Lost:
			return false
		case !hasReportedData(r) || history.IsPartial || history.Term == 0:
			unknown[r.Node] = true
		case r.ID != best.ID && !best.Have.History.IsSource && history.Term == best.Have.History.Term && history.Changed == best.Have.History.Changed && !best.Have.History.Contains(history):
			return false // Either of two mirrors may have been ejected during their last era.
		}
	}
	for _, pool := range v.poolsToSearch(share) {
		unknown[pool.Node] = true
	}
	return int64(len(unknown)) < set.MinCopies
}

// finishRecovery makes the replica with the newest data active, once that is known.
func (tx *Tx) finishRecovery(id cairn.ShareID) {
	share := tx.Share(id)
	if share == nil || share.Restored == 0 {
		return
	}
	active := tx.Replica(share.Active)
	if tx.recoveryObstacle(share) != "" {
		tx.refreshShareFaults(tx.ReplicasOf(id))
		return
	}
	newest, isCertain := tx.findLastActiveReplica(active)
	isMissing := func(r *cairn.Replica) bool { return r.Have.Fault.Code == cairn.FaultMissing }
	if newest.Have.History.IsKnown() || share.Recovery.HasLostReplicas || tx.hasVersion(HistoryVersion) && tx.countNodes(id, isMissing) > 0 {
		// The newest replica may be a standby of one that is lost, unknown or restored from an image.
		isCertain = wasLastActive(newest)
	}
	replicas := slices.Collect(tx.ReplicasOf(id))
	tx.continueWith(share, newest, isCertain)
	for _, r := range replicas {
		// See hasAllAcknowledgedWrites. Keep may be left from an earlier, forced recovery.
		if row := tx.Replica(r.ID); row != nil && row.Want.IsUnverified && r.Want.Keep == (cairn.Divergence{}) {
			tx.updateDesiredState(row, func(w *cairn.ReplicaWant) { w.IsRedundant = true })
		}
	}
}

// fitsInPrimary reports whether a mirror got all its writes from a primary. If it is larger, an
// extension has not completed, and the primary may be unable to grow.
func (v *View) fitsInPrimary(mirror, primary *cairn.Replica) bool {
	m, p := mirror.Have.History, primary.Have.History
	return v.MirrorSet(primary.Share) != nil && primary.Have.Size >= v.Share(primary.Share).Size &&
		p.IsSource && !p.IsConverted && !m.IsConverted && m.Term == p.Term && m.Changed <= p.Changed
}

// wasLastActive reports whether a replica's own report shows that its live data is the newest that
// it has. The live data of an asynchronous standby may lag behind its sync points.
func wasLastActive(r *cairn.Replica) bool {
	hasKeptRole := r.Role == cairn.RoleActive && r.Have.Epoch+restoreEpochJump == r.Epoch
	return r.Have.History.IsSource || r.Have.Synced == "" || hasKeptRole
}

// recordLostReplica notes that a recovering share has lost a replica that may have been the newest.
func (tx *Tx) recordLostReplica(id cairn.ShareID) {
	if row := *tx.Share(id); row.Restored != 0 && tx.hasVersion(HistoryVersion) {
		row.Recovery.HasLostReplicas = true
		putRow(tx, tx.shares, &row)
	}
}

// continueWith ends the recovery of a share, and makes a replica active. Unless its live data is
// certain to be its newest, it continues from its sync point. No replica loses data: each preserves
// its unique data as a snapshot first.
func (tx *Tx) continueWith(share *cairn.Share, chosen *cairn.Replica, isCertain bool) {
	// The recovery must end. A replica that it drops becomes an orphan, and retains its snapshots.
	defer func(was bool) { tx.ignoresSnapshotLocks = was }(tx.ignoresSnapshotLocks)
	tx.ignoresSnapshotLocks = true
	id, row, active := share.ID, *share, tx.Replica(share.Active)
	replaced := tx.replacedReplicas(share, chosen)
	row.Restored, row.Recovery = 0, cairn.Recovery{}
	putRow(tx, tx.shares, &row)
	size, isDeferred := chosen.Have.Size, make(map[cairn.ReplicaID]bool)
	if tx.hasVersion(HistoryVersion) {
		for _, r := range slices.Collect(tx.ReplicasOf(id)) {
			if isDeferred[r.ID] = isUnreported(r); hasReportedData(r) {
				tx.supersedeHistory(tx.Replica(r.ID))
			}
			if hasReportedData(r) && share.HasBlockReplicas() && !tx.fitsInPrimary(r, chosen) {
				size = max(size, r.Have.Size)
			}
		}
		tx.ejectMirrors(&row)
		tx.forgetDeletedSnapshots(chosen)
		tx.resolveFormerMirrors(share, chosen, isCertain)
	}
	if chosen.ID != active.ID {
		tx.switchActiveReplica(&row, chosen, cairn.Divergence{})
		tx.setStandbySyncState(tx.Share(id), tx.Replica(active.ID), cairn.ReplicaOutOfSync)
		if !isDeferred[active.ID] {
			tx.emitEvent("share.restored", share.Project, share.Ref(), share.Name, tx.Node(active.Node).Name, tx.Node(chosen.Node).Name)
		}
	}
	// Resolve missing snapshots even if the active replica did not change above: RemoveNode may
	// have changed it during the recovery.
	if tx.hasVersion(recoveryVersion) {
		tx.resolveMissingSnapshots(tx.Share(id), chosen)
		tx.updateSnapshotStatuses(tx.Share(id))
	}
	if tx.MirrorSet(id) != nil {
		tx.preserveMirrors(tx.Share(id), isCertain)
	} else {
		tx.preserveStandbys(tx.Share(id), isCertain)
	}
	if h := chosen.Have.History; h.IsKnown() && (!isCertain || !h.IsSource && tx.MirrorSet(id) != nil) {
		tx.emitEvent("share.restored/unsure", share.Project, share.Ref(), share.Name, tx.Node(chosen.Node).Name)
	}
	tx.deferComparison(id, func(r *cairn.Replica) bool { return isDeferred[r.ID] })
	for _, r := range replaced {
		tx.dropReplacedReplica(tx.Replica(r))
	}
	tx.adoptObservedSize(id, size)
	tx.updateAllDesiredStates(id, nil)
	tx.refreshShareFaults(tx.ReplicasOf(id))
}

// forgetDeletedSnapshots handles the snapshots that the chosen replica has deleted since this state.
// No standby could get in sync while it waits for one of them. Each becomes diverged if another
// replica may still have it, and is dropped otherwise.
func (tx *Tx) forgetDeletedSnapshots(chosen *cairn.Replica) {
	share := tx.Share(chosen.Share)
	isGone := func(i *cairn.SnapshotInstance) bool {
		return i.Have != cairn.Present || i.Fault.Code == cairn.FaultMissing
	}
	for _, snap := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		if own := tx.Instance(snap.ID, chosen.ID); snap.Status != cairn.StatusAvailable || own != nil && !isGone(own) {
			continue
		}
		for _, i := range slices.Collect(tx.InstancesOf(snap.ID)) {
			// A missing replica may reappear, so its diverged snapshots retain their rows.
			if isGone(i) || !snap.Diverged && tx.Replica(i.Replica).Have.Fault.Code == cairn.FaultMissing {
				removeRow(tx, tx.instances, instanceKey(i.Snapshot, i.Replica))
			}
		}
		if !snap.Diverged && firstRow(tx.InstancesOf(snap.ID)) != nil {
			tx.markSnapshotDiverged(snap)
			tx.emitEvent("snapshot.diverged", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(chosen.Node).Name)
		}
	}
	tx.updateSnapshotStatuses(share)
}

func (tx *Tx) preserveMirrors(share *cairn.Share, isCertain bool) {
	active := tx.Replica(share.Active)
	if h := active.Have.History; active.Have.Synced != "" && (h.IsPartial || h.IsConverted && !isCertain) {
		tx.updateDesiredState(active, func(w *cairn.ReplicaWant) {
			w.Keep, w.Revert = cairn.Divergence{Snapshot: recoverySnapshotID(active)}, active.Have.Synced
		})
	}
	points := make(map[cairn.ReplicaID]cairn.SnapshotID)
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		points[r.ID] = r.Have.Synced
		if row := *r; r.Role == cairn.RoleStandby && !r.IsAsync && r.Have.History.IsKnown() && !r.Have.History.IsPartial {
			row.OutOfSyncAt = cmp.Or(r.OutOfSyncAt, tx.meta.At) // It was complete, so force can promote it.
			putRow(tx, tx.replicas, &row)
		}
	}
	tx.renewPreserveRequests(share)
	tx.restartMirrorsFrom(share, func(r *cairn.Replica) bool {
		return isPresentAndHealthy(r) && !active.Have.History.Contains(r.Have.History)
	})
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if h := r.Have.History; r.Role == cairn.RoleStandby && h.IsKnown() && (h.IsConverted != active.Have.History.IsConverted || h.Settled > active.Have.History.Settled) {
			tx.preserveSyncPoint(r, points[r.ID])
		}
	}
}

// preserveSyncPoint makes a standby of a synchronous volume also preserve its sync point, which may
// be newer than its live data, and which a mirror deletes.
func (tx *Tx) preserveSyncPoint(r *cairn.Replica, point cairn.SnapshotID) {
	if point != "" && r.Want.Keep != (cairn.Divergence{}) && r.Have.History.IsKnown() {
		tx.updateDesiredState(r, func(w *cairn.ReplicaWant) {
			w.Revert, w.Back = point, cairn.Divergence{Snapshot: recoverySnapshotID(r) + "0"}
		})
	}
}

func (tx *Tx) preserveStandbys(share *cairn.Share, isCertain bool) {
	tx.renewPreserveRequests(share)
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if isPresentAndHealthy(r) && tx.mayHaveOwnWrites(r, tx.Replica(share.Active)) && !r.Want.Discard && (r.ID != share.Active || !isCertain) {
			tx.preserveUnsyncedData(r)
		}
	}
	if !isCertain && tx.hasVersion(HistoryVersion) {
		tx.detachAllHosts(share) // They may have cached writes that the volume no longer has.
		tx.recordRollback(share.ID)
	}
}

// mayHaveOwnWrites reports whether clients may have written to a replica after its newest sync point.
// A seal alone does not exclude that: a former active replica is sealed before it preserves them.
func (v *View) mayHaveOwnWrites(r, chosen *cairn.Replica) bool {
	if r.Have.Sealed == "" {
		return true
	}
	hasFollowed := chosen.Have.History.IsSource && chosen.Have.History.Contains(r.Have.History)
	return v.hasVersion(HistoryVersion) && r.ID != chosen.ID && !hasFollowed
}

// renewPreserveRequests gives the old state's requests to preserve data a new snapshot ID. The old
// snapshot may exist by now, without the writes that followed it.
func (tx *Tx) renewPreserveRequests(share *cairn.Share) {
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.Want.Keep != (cairn.Divergence{}) && tx.hasVersion(HistoryVersion) {
			tx.updateDesiredState(r, func(w *cairn.ReplicaWant) { w.Keep.Snapshot = recoverySnapshotID(r) })
		}
	}
}

func recoverySnapshotID(r *cairn.Replica) cairn.SnapshotID {
	return cairn.SnapshotID(fmt.Sprintf("%s-%d", r.ID, r.Epoch))
}

// IsRecoverySnapshot reports whether a diverged snapshot preserves the live data of a replica whose
// last role is unknown. It may then be older than the replica's sync points.
func IsRecoverySnapshot(replica cairn.ReplicaID, id cairn.SnapshotID) bool {
	return strings.HasPrefix(string(id), string(replica)+"-")
}

// findLastActiveReplica returns the replica that was most recently active. The result is uncertain
// if several replicas have the same newest sync point and their pools cannot seal a replica (make
// it read-only). ReplicaHave.Led, which says that a replica appears to have become active, does not
// remove that uncertainty. A standby that was reverted to a sync point to resume replication
// reports Led too, although its own data is older than the sync points that it has received since.
func (tx *Tx) findLastActiveReplica(active *cairn.Replica) (best *cairn.Replica, certain bool) {
	certain = true
	for r := range tx.ReplicasOf(active.Share) {
		switch order := compareByLastActive(r, cmp.Or(best, r)); {
		case r.ID != active.ID && !tx.canBecomeActive(r):
		case best == nil || order > 0:
			best, certain = r, true
		case order == 0:
			certain = best.Have.Epoch <= 1 // A tie is harmless only in epoch 1, when the roles have never changed.
			if led := cmp.Compare(boolToInt(r.Have.Led), boolToInt(best.Have.Led)); led > 0 || led == 0 && r.ID == active.ID {
				best = r
			}
		}
	}
	return best, certain
}

// preserveUnsyncedData requests a replica to preserve any writes after its newest sync point as a
// snapshot. An active replica then reverts to that sync point.
func (tx *Tx) preserveUnsyncedData(r *cairn.Replica) {
	point := r.Have.Synced
	tx.updateDesiredState(r, func(w *cairn.ReplicaWant) {
		if w.Keep == (cairn.Divergence{}) {
			w.Keep = cairn.Divergence{Snapshot: recoverySnapshotID(r), Base: point}
		}
		if r.Role == cairn.RoleActive {
			w.Revert = point
		}
	})
}

// isPresentAndHealthy reports whether a replica is desired, was found on its pool, and has no
// fault.
func isPresentAndHealthy(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && r.Have.Fault.Healthy()
}

// compareByLastActive returns a positive number if replica a was active more recently than b. It
// compares presence, and then histories. For reports that predate HistoryVersion, it compares epoch,
// then newest sync point, and finally prefers a replica that was not sealed (made read-only).
func compareByLastActive(a, b *cairn.Replica) int {
	byHistory := 0
	if a.Have.History.IsKnown() && b.Have.History.IsKnown() {
		byHistory = a.Have.History.Rank(b.Have.History)
	}
	return cmp.Or(
		cmp.Compare(boolToInt(hasReportedData(a)), boolToInt(hasReportedData(b))),
		byHistory,
		cmp.Compare(a.Have.Epoch, b.Have.Epoch),
		cmp.Compare(a.Have.Synced, b.Have.Synced),
		cmp.Compare(boolToInt(a.Have.Sealed == ""), boolToInt(b.Have.Sealed == "")),
	)
}

func boolToInt(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// adoptObservedSize sets the share's size to the size found on its pool, which may have changed
// after the backup. It ignores quota and capacity limits.
func (tx *Tx) adoptObservedSize(id cairn.ShareID, size int64) {
	row := *tx.Share(id)
	growth := size - row.Size
	if size == 0 || growth == 0 {
		return
	}
	charged, _ := tx.chargedReplicas(&row)
	tx.adjustUsage(&row, cairn.Limits{Bytes: charged * growth}, +1)
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		tx.releaseCapacity(&row, r.Pool, -growth)
	}
	row.Size = size
	putRow(tx, tx.shares, &row)
	tx.updateAllDesiredStates(id, func(w *cairn.ReplicaWant) { w.Size = size })
}
