package fsm

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// recycleRetention returns how long a share stays restorable after deletion. It returns 0 if the
// share has no data to restore or its type disables the recycle bin.
func (tx *Tx) recycleRetention(s *cairn.Share) time.Duration {
	have := tx.Replica(s.Active).Have
	if s.Status != cairn.StatusAvailable || have.Presence != cairn.Present || have.Fault.Code == cairn.FaultMissing {
		return 0
	}
	length, err := cairn.RecycleRetention(tx.Type(s.Type).Specs)
	// This cannot happen, because CreateType rejects an invalid retention.
	if err != nil {
		return 0
	}
	return length
}

// quotaUsageOf returns the amounts that a share counts against its project's quota.
func (tx *Tx) quotaUsageOf(s *cairn.Share) cairn.Limits {
	sum := cairn.Limits{Shares: 1}
	_, sum.Bytes = tx.chargedReplicas(s)
	for snap := range tx.SnapshotsOf(s.ID) {
		sum.Snapshots, sum.SnapshotBytes = sum.Snapshots+1, sum.SnapshotBytes+snap.Size
	}
	return sum
}

func (tx *Tx) moveToRecycleBin(old *cairn.Share, retainFor time.Duration) {
	if move := tx.Move(old.ID); move.Running() {
		// A move that has already changed the roles cannot be stopped. It resumes if the share is
		// restored.
		_ = tx.withSavepoint(func() error { return tx.cancelMove(old, move) })
	}
	row := *old
	row.Offer, row.Bin = cairn.Offer{}, cairn.Bin{At: tx.meta.At, Until: tx.recycleDeadline(old, retainFor), HasLocks: tx.hasLockedSnapshots(old.ID)}
	if !row.IsCharged() {
		tx.refundRecycledShare(old)
	}
	putRow(tx, tx.shares, &row)
	tx.deleting = append(tx.deleting, row.ID)
	// Release the service address, so that another share can use it.
	removeRow(tx, tx.addresses, string(row.ID))
	tx.updateAllDesiredStates(row.ID, nil)
}

// refundRecycledShare releases the quota and capacity of a share that is about to stop being charged.
func (tx *Tx) refundRecycledShare(s *cairn.Share) {
	tx.refundQuota(s, tx.quotaUsageOf(s))
	for r := range tx.ReplicasOf(s.ID) {
		tx.addProvisionedBytes(r.Pool, -reservedBytes(s, r), reservedBytes(s, r))
	}
}

// updateRecycleBinState records that all nodes have unexported a recycled share, or that a restored
// share is exported again.
func (tx *Tx) updateRecycleBinState(id cairn.ShareID) {
	old := tx.Share(id)
	if old != nil && old.Bin.Opened && tx.Replica(old.Active).Settled() {
		row := *old
		row.Bin = cairn.Bin{}
		putRow(tx, tx.shares, &row)
		tx.emitEvent("share.undeleted", row.Project, row.Ref(), row.Name)
		return
	}
	if old != nil && old.Status == cairn.StatusDeleting && !old.Bin.Closed {
		tx.finishShareDeletionEarly(old)
	}
	if old == nil || old.Bin.At == 0 || old.Bin.Closed || old.Status != cairn.StatusAvailable {
		return
	}
	for r := range tx.ReplicasOf(id) {
		if r.Have.Presence == cairn.Present && !r.Settled() && !tx.canDeleteLater(old, r, "") && !tx.isFailingStandby(r) {
			return
		}
	}
	// An image retains its name until it can be cloned, so that it is not imported twice.
	if old.IsCachedImage {
		if snap := tx.newestSnapshot(id); snap != nil && snap.Status == cairn.StatusCreating {
			return
		}
	}
	row := *old
	row.Bin.Closed = true
	putRow(tx, tx.shares, &row)
	tx.emitEvent("share.deleted", row.Project, row.Ref(), row.Name)
}

// isFailingStandby reports whether a standby has answered the last change with a fault. It may never
// settle, so a recycled share waits for it no more than for an unreachable one.
func (v *View) isFailingStandby(r *cairn.Replica) bool {
	return v.hasVersion(failingStandbyVersion) && r.Role == cairn.RoleStandby && r.Have.Generation == r.Generation && !r.Have.Fault.Healthy()
}

// purgeShare permanently deletes a share in the recycle bin, with its snapshots.
func (tx *Tx) purgeShare(old *cairn.Share) error {
	if err := tx.deleteAllSnapshots(old); err != nil {
		return err
	}
	if err := tx.startDeletion(old); err != nil {
		return err
	}
	tx.emitEvent("share.purging", old.Project, old.Ref(), old.Name)
	return nil
}

// evictShare purges a share before its retention expires, and notifies its project with the event.
// After an error, nothing has changed.
func (tx *Tx) evictShare(s *cairn.Share, event string) error {
	err := tx.withSavepoint(func() error { return tx.purgeShare(s) })
	if err == nil && tx.hasVersion(EvictionVersion) {
		tx.emitEvent(event, s.Project, s.Ref(), s.Name)
	}
	return err
}

// purgeRecycledClones purges the recycled clones of a snapshot that is being deleted, in pools
// where linked clones would block that deletion. A clone that was transferred to another project is
// retained, and the deletion waits for it.
func (tx *Tx) purgeRecycledClones(snap *cairn.Snapshot) {
	for _, clone := range slices.Collect(tx.SharesFrom(snap.ID)) {
		if tx.hasVersion(EvictionVersion) && clone.Project != tx.Share(snap.Share).Project {
			continue
		}
		isLinked := slices.Contains(tx.Pool(tx.Replica(clone.Active).Pool).Capabilities, cairn.CapLinkedClone) ||
			tx.hasVersion(ChecksumsVersion) && tx.isLinkedClone(clone, snap)
		if clone.Bin.At != 0 && clone.Status == cairn.StatusAvailable && isLinked {
			_ = tx.evictShare(clone, "share.evicted/source")
		}
	}
}

// purgeRecycledToFreeSpace purges shares from the recycle bin, oldest first, until the remaining
// ones fit into the pool. From EvictionVersion on, it purges only shares of the project that needs
// the space, and only in a thick pool, where provisioned space is disk space.
func (tx *Tx) purgeRecycledToFreeSpace(pool *cairn.Pool, project cairn.ProjectID) {
	isOwnOnly := tx.hasVersion(EvictionVersion)
	if isOwnOnly && !slices.Contains(pool.Capabilities, cairn.CapThick) {
		return
	}
	provisioned := getRow(tx.provisioned, string(pool.ID))
	if provisioned.Binned == 0 || provisioned.Binned <= pool.Available(provisioned.Bytes) {
		return
	}
	var recycled []*cairn.Replica
	size := int64(0)
	for r := range tx.ReplicasIn(pool.ID) {
		if s := tx.Share(r.Share); !s.IsCharged() && s.Status == cairn.StatusAvailable {
			recycled, size = append(recycled, r), size+reservedBytes(s, r)
		}
	}
	slices.SortFunc(recycled, func(a, b *cairn.Replica) int {
		return cmp.Or(cmp.Compare(tx.Share(a.Share).Bin.At, tx.Share(b.Share).Bin.At), cmp.Compare(a.ID, b.ID))
	})
	for _, r := range recycled {
		if size <= pool.Available(provisioned.Bytes) {
			return
		}
		// Skip a share that cannot be purged because another share is being created from it.
		if s := tx.Share(r.Share); (!isOwnOnly || s.Project == project) && tx.evictShare(s, "share.evicted/space") == nil {
			size -= reservedBytes(s, r)
		}
	}
}

// purgeRecycledOnLostReplicas is called for replicas that are about to be lost. It purges each
// share in the recycle bin whose active replica is one of them. It reports whether all the replicas
// belong to deleted shares and can be dropped.
func (tx *Tx) purgeRecycledOnLostReplicas(replicas iter.Seq[*cairn.Replica]) bool {
	all := slices.Collect(replicas)
	for _, r := range all {
		if s := tx.Share(r.Share); s.Bin.At != 0 && s.Status == cairn.StatusAvailable && s.Active == r.ID {
			_ = tx.evictShare(s, "share.evicted/lost")
		} else if s.IsCachedImage {
			tx.expireCachedImage(s)
		}
	}
	return !slices.ContainsFunc(all, func(r *cairn.Replica) bool {
		s := tx.Share(r.Share)
		return s.Bin.At == 0 && !s.IsCachedImage || s.Status == cairn.StatusAvailable && s.Active == r.ID
	})
}

// InBin yields the restorable shares in the recycle bin of a project, or of all projects if it is
// "". They are ordered by project, name and deletion time.
func (v *View) InBin(project cairn.ProjectID) iter.Seq[*cairn.Share] {
	return func(yield func(*cairn.Share) bool) {
		for s := range scanIndex(v.shares, sharesInBin, projectPrefix(project)) {
			if s.Status == cairn.StatusAvailable && !yield(s) {
				return
			}
		}
	}
}

// DeletedByName returns the most recently deleted restorable share with that name, or nil.
func (v *View) DeletedByName(project cairn.ProjectID, format cairn.Format, name string) (newest *cairn.Share) {
	for s := range scanIndex(v.shares, sharesInBin, shareNameKey(project, format, name)) {
		if s.Status == cairn.StatusAvailable {
			newest = s
		}
	}
	return newest
}
