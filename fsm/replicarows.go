package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// updateAllDesiredStates applies change to the desired state of every replica of a share and
// increments their generations, which makes earlier reports stale. change may be nil if only
// another table, such as rules or snapshots, has changed.
func (tx *Tx) updateAllDesiredStates(share cairn.ShareID, change func(*cairn.ReplicaWant)) {
	for _, old := range slices.Collect(tx.ReplicasOf(share)) {
		tx.updateDesiredState(old, change)
	}
}

// updateDesiredState applies change, which may be nil, to the desired state of one replica and
// increments its generation.
func (tx *Tx) updateDesiredState(old *cairn.Replica, change func(*cairn.ReplicaWant)) {
	row := *old
	if change != nil {
		change(&row.Want)
	}
	row.Generation++
	putRow(tx, tx.replicas, &row)
}

// reservedBytes returns the size with which a replica counts against quota and capacity. An
// extension counts as soon as it starts, a shrink only when it finishes.
func reservedBytes(s *cairn.Share, r *cairn.Replica) int64 { return max(s.Size, r.Want.Size) }

// dropReplica removes the rows of a replica and its snapshot instances, and releases its capacity
// and quota.
func (tx *Tx) dropReplica(s *cairn.Share, r *cairn.Replica) {
	tx.releaseCapacity(s, r.Pool, reservedBytes(s, r))
	if s.DesiredReplicas == 0 && tx.countsAgainstQuota(r) {
		tx.refundQuota(s, cairn.Limits{Bytes: reservedBytes(s, r)})
	}
	tx.deleteIncompleteCopies(s, r)
	for _, i := range slices.Collect(tx.InstancesOn(r.ID)) {
		removeRow(tx, tx.instances, instanceKey(i.Snapshot, i.Replica))
	}
	removeRow(tx, tx.replicas, string(r.ID))
	tx.markForRecount(s.ID)
	tx.endMoveAfterReplicaRemoval(s, r)
	tx.failConversionWithout(r)
}

// dropShare removes a share and all its dependent rows, and releases its capacity and quota.
func (tx *Tx) dropShare(s *cairn.Share) {
	if tx.EncryptionOf(s.ID).IsPending() { // Its base would otherwise change the rows that remain.
		tx.setEncryption(s.ID, cairn.EncryptionState{})
	}
	tx.refundQuota(s, cairn.Limits{Bytes: s.DesiredReplicas * tx.reservedSize(s)})
	for _, r := range slices.Collect(tx.ReplicasOf(s.ID)) {
		tx.dropReplica(s, r)
	}
	for _, snap := range slices.Collect(tx.SnapshotsOf(s.ID)) {
		tx.dropSnapshot(snap)
	}
	for _, rule := range slices.Collect(tx.allRulesOf(s.ID)) {
		removeRow(tx, tx.rules, string(rule.ID))
	}
	for _, d := range tx.allDocumentsOf(s.ID) {
		removeRow(tx, tx.documents, documentKey(d.Kind, d.ID))
	}
	tx.endTaskOfRemovedShare(s.ID)
	removeRow(tx, tx.tasks, string(s.ID))
	removeRow(tx, tx.moves, string(s.ID))
	removeRow(tx, tx.addresses, string(s.ID))
	removeRow(tx, tx.mirrorSets, string(s.ID))
	removeRow(tx, tx.shares, string(s.ID))
	if s.Server != "" {
		tx.vacatedServers = append(tx.vacatedServers, s.Server)
	}
	tx.deleteTemporaryCopySnapshot(s)
	tx.refundQuota(s, cairn.Limits{Shares: 1})
	tx.dropTypeIfUnused(s.Type)
}

// dropSnapshot removes the rows of a snapshot and its access rules, and releases its quota.
func (tx *Tx) dropSnapshot(snap *cairn.Snapshot) {
	for _, i := range slices.Collect(tx.InstancesOf(snap.ID)) {
		removeRow(tx, tx.instances, instanceKey(i.Snapshot, i.Replica))
	}
	for _, rule := range slices.Collect(tx.RulesOf(snap.Share, snap.ID)) {
		removeRow(tx, tx.rules, string(rule.ID))
	}
	removeRow(tx, tx.origins, string(snap.ID))
	removeRow(tx, tx.snapshots, string(snap.ID))
	tx.refundQuota(tx.Share(snap.Share), cairn.Limits{Snapshots: 1, SnapshotBytes: snap.Size})
	tx.failGroupSnapshotOf(snap)
	tx.failEncryptionWithoutBase(snap, true) // A restored state may be older than the first encrypted write.
}

// deriveShareFault derives the fault of a share from its active replica and that replica's node and
// pool. A node fault hides a pool fault, which hides a replica fault, because nothing else is known
// about a down node.
func (tx *Tx) deriveShareFault(s *cairn.Share, active *cairn.Replica) cairn.Fault {
	node, pool, have := tx.Node(active.Node), tx.Pool(active.Pool), active.Have
	found := have.Fault
	switch obstacle := tx.recoveryObstacle(s); {
	case obstacle != "":
		found = cairn.Fault{Code: cairn.FaultUnknown, Message: obstacle}
	case node.State == cairn.NodeDown:
		found = cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + node.Name + " is down"}
	case !pool.Fault.Healthy():
		found = cairn.Fault{Code: cairn.FaultPool, Message: "pool " + tx.poolLabel(pool) + ": " + pool.Fault.Message}
	case found.Healthy() && s.Status == cairn.StatusAvailable && have.Presence != cairn.Present:
		found = cairn.Fault{Code: cairn.FaultMissing, Message: "is not in pool " + tx.poolLabel(pool) + " any more"}
	case found.Healthy() && tx.IsStranded(s):
		found = tx.strandedFault(s, node)
	}
	return tx.mergeFault(s.Fault, found)
}

// refreshShareFaults recomputes the faults of the shares whose active replica is among the given
// ones, after their node or pool has changed.
func (tx *Tx) refreshShareFaults(replicas iter.Seq[*cairn.Replica]) {
	for _, r := range slices.Collect(replicas) {
		row := *tx.Share(r.Share)
		if row.Active == r.ID {
			row.Fault = tx.deriveShareFault(&row, r)
			putRow(tx, tx.shares, &row)
		}
	}
}

// checkCapability returns an error unless every pool of the share has the capability.
func (tx *Tx) checkCapability(s *cairn.Share, capability cairn.Capability) error {
	for r := range tx.ReplicasOf(s.ID) {
		if pool := tx.Pool(r.Pool); !slices.Contains(pool.Capabilities, capability) {
			return wrapf(cairn.ErrNotSupported, "%s: pool %s does not support %s", s.Ref(), tx.poolLabel(pool), capability)
		}
	}
	return nil
}
