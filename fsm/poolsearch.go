package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A restored or recovered state lacks the replicas that were added, moved or rebuilt after it. They
// may alone have the newest writes of a synchronous volume, so the pools are searched for them.

// ReportPoolSearch ends the search of a pool. Each orphan of a recovering volume becomes a standby,
// and is then compared like the other replicas.
type ReportPoolSearch struct {
	Pool    cairn.PoolID
	Orphans []OrphanedMirror
}

// OrphanedMirror is an orphan whose metadata names a synchronous volume.
type OrphanedMirror struct {
	Replica cairn.ReplicaID
	Share   cairn.ShareID
	Term    uint64 // from its cairn.ReplicaHistory
}

func (*ReportPoolSearch) opCode() Op                  { return OpReportPoolSearch }
func (c *ReportPoolSearch) idempotencyTarget() string { return "pool/" + string(c.Pool) }

func (c *ReportPoolSearch) apply(tx *Tx) (string, error) {
	old := tx.Pool(c.Pool)
	if old == nil {
		return "", notFoundError(cairn.KindPool, c.Pool)
	}
	pool := *old
	pool.NeedsSearch = false
	putRow(tx, tx.pools, &pool)
	for _, orphan := range c.Orphans {
		if err := checkID(cairn.KindReplica, orphan.Replica); err != nil {
			return "", err
		}
		// An orphan of an earlier term was given up before this state.
		share, set := tx.Share(orphan.Share), tx.MirrorSet(orphan.Share)
		if set != nil && tx.isRecoveringVolume(share) && orphan.Term >= set.StoredTerm && tx.Replica(orphan.Replica) == nil {
			tx.adoptMirror(share, orphan.Replica, &pool)
		}
	}
	for _, volume := range tx.recoveringVolumes() {
		tx.finishRecovery(volume.ID)
	}
	return string(c.Pool), nil
}

// adoptMirror ignores capacity and placement rules, because the data is already on the pool.
func (tx *Tx) adoptMirror(share *cairn.Share, id cairn.ReplicaID, pool *cairn.Pool) {
	row := &cairn.Replica{
		ID: id, Share: share.ID, Node: pool.Node, Pool: pool.ID, Role: cairn.RoleStandby, State: cairn.ReplicaOutOfSync,
		Epoch: tx.Replica(share.Active).Epoch, Generation: 1, CreatedAt: tx.meta.At,
		Want: cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size}, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: share.Size},
	}
	putRow(tx, tx.replicas, row)
	tx.releaseCapacity(share, pool.ID, -share.Size)
	tx.addSnapshotInstances(row)
	volume := *share
	volume.Recovery.HasFoundReplicas = true
	putRow(tx, tx.shares, &volume)
	tx.markForRecount(share.ID)
	tx.emitEvent("share.restored/found", share.Project, share.Ref(), share.Name, tx.poolLabel(pool))
}

// replacedMirrors returns the replicas that the found ones have replaced: those whose data is gone,
// and the older of two on one node. They lose only their rows, so any data remains as an orphan.
func (v *View) replacedMirrors(share *cairn.Share, chosen *cairn.Replica) (replaced []cairn.ReplicaID) {
	if !share.Recovery.HasFoundReplicas {
		return nil
	}
	hasReplica := map[cairn.NodeID]bool{chosen.Node: true}
	for _, r := range slices.Backward(slices.SortedStableFunc(v.ReplicasOf(share.ID), compareByLastActive)) {
		switch {
		case r.ID == chosen.ID:
		case hasReplica[r.Node] || hasReportedSinceRestore(r) && r.Have.Fault.Code == cairn.FaultMissing:
			replaced = append(replaced, r.ID)
		default:
			hasReplica[r.Node] = true
		}
	}
	return replaced
}

func (v *View) isRecoveringVolume(s *cairn.Share) bool {
	return s.Restored != 0 && s.Status == cairn.StatusAvailable && v.MirrorSet(s.ID) != nil && v.hasVersion(HealingVersion)
}

// recoveringVolumes returns the synchronous volumes whose replicas are being compared.
func (v *View) recoveringVolumes() (volumes []*cairn.Share) {
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		if v.isRecoveringVolume(s) {
			volumes = append(volumes, s)
		}
	}
	return volumes
}

// requestPoolSearches marks the pools of the nodes that may have acted on a newer state.
func (tx *Tx) requestPoolSearches(mayBeNewer func(cairn.NodeID) bool) {
	if len(tx.recoveringVolumes()) == 0 {
		return
	}
	for _, old := range slices.Collect(tx.Pools()) {
		if row := *old; mayBeNewer(row.Node) {
			row.NeedsSearch = true
			putRow(tx, tx.pools, &row)
		}
	}
}

// poolsToSearch returns the pools that may have unknown replicas of a recovering share.
func (v *View) poolsToSearch(share *cairn.Share) []*cairn.Pool {
	if !v.isRecoveringVolume(share) {
		return nil
	}
	return slices.DeleteFunc(slices.Collect(v.Pools()), func(p *cairn.Pool) bool { return !p.NeedsSearch })
}

// removePool removes the row of a pool without replicas. If the pool was never searched, it may
// have had the newest replica of any recovering volume.
func (tx *Tx) removePool(pool *cairn.Pool) {
	removeRow(tx, tx.pools, string(pool.ID))
	if !pool.NeedsSearch {
		return
	}
	for _, volume := range tx.recoveringVolumes() {
		tx.recordLostReplica(volume.ID)
		tx.finishRecovery(volume.ID)
	}
}
