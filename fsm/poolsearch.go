package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A restored or recovered state lacks the replicas that were added, moved or rebuilt after it. They
// may alone have the newest writes of a share, so the pools are searched for them.

// ReportPoolSearch ends the search of a pool. Each orphan of a recovering share becomes a standby,
// and is then compared like the other replicas.
type ReportPoolSearch struct {
	Pool    cairn.PoolID
	Orphans []OrphanedReplica
	Gone    []cairn.ReplicaID // those of View.RecordedOrphans that no longer exist
}

// OrphanedReplica is an orphan whose label or mirror metadata names its share.
type OrphanedReplica struct {
	Replica cairn.ReplicaID
	Share   cairn.ShareID
	Term    uint64 // from its mirror metadata, or 0
	Epoch   uint64
	IsAsync bool
	// NeverAdopt marks an orphan from the other side of a conversion, which the share cannot serve.
	NeverAdopt bool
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
	tx.forgetOrphans(c.Pool, c.Gone...)
	for _, orphan := range c.Orphans {
		if err := checkID(cairn.KindReplica, orphan.Replica); err != nil {
			return "", err
		}
		switch share := tx.Share(orphan.Share); {
		case share == nil || tx.Replica(orphan.Replica) != nil:
		case tx.isComparingReplicas(share) && !orphan.NeverAdopt && !tx.wasGivenUp(share, orphan):
			tx.adoptReplica(share, orphan, &pool)
		default:
			tx.recordOrphan(share.ID, cairn.ShareOrphan{Replica: orphan.Replica, Pool: pool.ID})
		}
	}
	for _, share := range tx.recoveringShares() {
		tx.finishRecovery(share.ID)
	}
	return string(c.Pool), nil
}

// wasGivenUp reports whether an orphan lost its row before the state from which its share recovers.
func (v *View) wasGivenUp(share *cairn.Share, orphan OrphanedReplica) bool {
	if set := v.MirrorSet(share.ID); set != nil && orphan.Term != 0 {
		return orphan.Term < set.StoredTerm
	}
	return orphan.Epoch < share.Recovery.Epoch
}

// adoptReplica ignores capacity and placement rules, because the data is already on the pool.
func (tx *Tx) adoptReplica(share *cairn.Share, orphan OrphanedReplica, pool *cairn.Pool) {
	// The state is provably outdated, so no standby may take over without the comparison.
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.State == cairn.ReplicaInSync {
			tx.setStandbySyncState(share, r, cairn.ReplicaOutOfSync)
		}
	}
	row := &cairn.Replica{
		ID: orphan.Replica, Share: share.ID, Node: pool.Node, Pool: pool.ID, Role: cairn.RoleStandby, State: cairn.ReplicaOutOfSync,
		Epoch: tx.Replica(share.Active).Epoch, Generation: 1, CreatedAt: tx.meta.At, IsAsync: orphan.IsAsync && tx.MirrorSet(share.ID) != nil,
		Want: cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size}, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: share.Size},
	}
	putRow(tx, tx.replicas, row)
	tx.releaseCapacity(share, pool.ID, -share.Size)
	tx.addSnapshotInstances(row)
	updated := *tx.Share(share.ID)
	updated.Recovery.HasFoundReplicas = true
	putRow(tx, tx.shares, &updated)
	if len(share.Orphans) > 0 {
		tx.forgetOrphans(pool.ID, row.ID)
	}
	tx.markForRecount(share.ID)
	tx.emitEvent("share.restored/found", share.Project, share.Ref(), share.Name, tx.poolLabel(pool))
}

// replacedReplicas returns the replicas that the found ones have replaced: those whose data is
// gone, those that cannot follow the chosen one, and the older of two on one node.
func (v *View) replacedReplicas(share *cairn.Share, chosen *cairn.Replica) (replaced []cairn.ReplicaID) {
	if !share.Recovery.HasFoundReplicas {
		return nil
	}
	hasReplica := map[cairn.NodeID]bool{chosen.Node: true}
	for _, r := range slices.Backward(slices.SortedStableFunc(v.ReplicasOf(share.ID), compareByLastActive)) {
		switch {
		case r.ID == chosen.ID:
		case hasReplica[r.Node], isReportedMissing(r), !v.OffersReplicas(v.Type(share.Type)), v.MirrorSet(share.ID) == nil && v.IsCrossDriver(r, chosen):
			replaced = append(replaced, r.ID)
		default:
			hasReplica[r.Node] = true
		}
	}
	return replaced
}

func isReportedMissing(r *cairn.Replica) bool {
	return hasReportedSinceRestore(r) && r.Have.Fault.Code == cairn.FaultMissing
}

// dropReplacedReplica removes only the row, so any data remains as an orphan.
func (tx *Tx) dropReplacedReplica(r *cairn.Replica) {
	tx.finishStandbyRemoval(tx.Share(r.Share), r)
	if r.Have.Presence == cairn.Present && r.Have.Fault.Code != cairn.FaultMissing {
		tx.recordOrphan(r.Share, cairn.ShareOrphan{Replica: r.ID, Pool: r.Pool})
	}
}

// hasRecoveredShares reports whether any share has been through a recovery of the cluster.
func (v *View) hasRecoveredShares() bool {
	for r := range v.Replicas() {
		if r.Epoch > restoreEpochJump {
			return v.hasVersion(HealingVersion)
		}
	}
	return false
}

func (v *View) isComparingReplicas(s *cairn.Share) bool {
	return s.Restored != 0 && s.Status == cairn.StatusAvailable && v.hasVersion(HealingVersion)
}

// recoveringShares returns the shares whose replicas are being compared.
func (v *View) recoveringShares() (shares []*cairn.Share) {
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		if v.isComparingReplicas(s) {
			shares = append(shares, s)
		}
	}
	return shares
}

// requestPoolSearches marks the pools of the nodes that may have acted on a newer state.
func (tx *Tx) requestPoolSearches(mayBeNewer func(cairn.NodeID) bool) {
	if !tx.hasRecoveredShares() {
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
	if !v.isComparingReplicas(share) || v.hasNoSignOfCopies(share) {
		return nil
	}
	return slices.DeleteFunc(slices.Collect(v.Pools()), func(p *cairn.Pool) bool { return !p.NeedsSearch })
}

// hasNoSignOfCopies reports whether a share has one replica, on which no move or standby has left a
// sync point or mirror metadata.
func (v *View) hasNoSignOfCopies(share *cairn.Share) bool {
	r := v.Replica(share.Active)
	return v.MirrorSet(share.ID) == nil && v.CountReplicas(share) == 1 && hasReportedData(r) && r.Have.Synced == "" && !r.Have.History.IsConverted
}

// removePool removes the row of a pool without replicas. If the pool was never searched, it may
// have had the newest replica of any recovering share.
func (tx *Tx) removePool(pool *cairn.Pool) {
	tx.forgetOrphans(pool.ID, tx.RecordedOrphans(pool.ID)...)
	removeRow(tx, tx.pools, string(pool.ID))
	if !pool.NeedsSearch {
		return
	}
	for _, share := range tx.recoveringShares() {
		tx.recordLostReplica(share.ID)
		tx.finishRecovery(share.ID)
	}
}
