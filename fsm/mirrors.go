package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A synchronous volume has a cairn.MirrorSet. Its members follow from the states of the replicas, so
// every command that takes a standby out of sync ejects it. Only ChangeMirrors admits one.

// MirrorSet returns the set of a synchronous volume, or nil for any other share.
func (v *View) MirrorSet(id cairn.ShareID) *cairn.MirrorSet {
	if v.mirrorSets.raw.len() == 0 {
		return nil
	}
	if set := getRow(v.mirrorSets, string(id)); set != nil && !set.IsEnded {
		return set
	}
	return nil
}

// ClaimMirrors starts a new term for the active replica of a synchronous volume. Proposals of
// earlier terms are rejected from then on.
type ClaimMirrors struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	Epoch   uint64
	// HasCloned makes a mirror that has all data of an unfinished clone the active replica instead.
	HasCloned bool `since:"9"`
}

// ChangeMirrors is a primary's request to change the set of its volume.
type ChangeMirrors struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID // the primary
	// Version is the version of the set that the change replaces.
	Version uint64
	// Mirrors lists the standbys that are members after the change.
	Mirrors []cairn.ReplicaID
	// Reason explains an ejection or a handover to the operator.
	Reason string
	// Disqualify is a replica that stops being eligible, or "".
	Disqualify cairn.ReplicaID
	// IsLoss announces that writes which were not flushed may be lost.
	IsLoss bool
	// IsRescanned clears NeedsRescan.
	IsRescanned bool
	// Successor, if set, becomes the active replica. The fields from Mirrors on are then ignored,
	// except Reason.
	Successor cairn.ReplicaID
	// IsFlushed qualifies IsLoss: the replicas prove that every acknowledged write was flushed.
	IsFlushed bool `since:"10"`
}

func (*ClaimMirrors) opCode() Op                  { return OpClaimMirrors }
func (c *ClaimMirrors) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (*ChangeMirrors) opCode() Op                  { return OpChangeMirrors }
func (c *ChangeMirrors) idempotencyTarget() string { return "replica/" + string(c.Replica) }

// findPrimary returns the replica and a copy of its set, if it is a primary on the node.
func (tx *Tx) findPrimary(node cairn.NodeID, id cairn.ReplicaID) (*cairn.Replica, cairn.MirrorSet, error) {
	row := tx.Replica(id)
	if row == nil || row.Node != node || row.Role != cairn.RoleActive || tx.MirrorSet(row.Share) == nil {
		return nil, cairn.MirrorSet{}, wrapf(cairn.ErrStale, "replica %s: is not the primary of a synchronous volume on node %s", id, node)
	}
	return row, *tx.MirrorSet(row.Share), nil
}

func (c *ClaimMirrors) apply(tx *Tx) (string, error) {
	if c.HasCloned {
		return string(c.Replica), c.continueClone(tx)
	}
	row, set, err := tx.findPrimary(c.Node, c.Replica)
	switch {
	case err != nil:
		return "", err
	case row.Epoch != c.Epoch:
		return "", wrapf(cairn.ErrStale, "%s: is in epoch %d, not %d", row.Ref(), row.Epoch, c.Epoch)
	case !tx.CanLead(row):
		return "", wrapf(cairn.ErrStale, "%s: cannot serve now", row.Ref())
	}
	set.Term, set.Version = set.Term+1, set.Version+1
	set.Scrub.Since = cmp.Or(set.Scrub.Since, tx.meta.At)
	putRow(tx, tx.mirrorSets, &set)
	return string(c.Replica), nil
}

// CanLead reports whether a replica of a synchronous volume may run as its primary. It may not while
// its data is being replaced or preserved.
func (v *View) CanLead(r *cairn.Replica) bool {
	isReverting := r.Want.Revert != "" && !r.Want.CheckOnly
	return r.Role == cairn.RoleActive && r.Want.Presence == cairn.Present && !isReverting && r.Want.Keep == (cairn.Divergence{}) && v.Share(r.Share).Restored == 0
}

// CanAdmit reports whether a standby of a synchronous volume may become a member once it has caught
// up.
func (v *View) CanAdmit(r *cairn.Replica) bool {
	return !r.IsAsync && r.Want.Keep == (cairn.Divergence{}) && v.canBeInSync(r) && !v.isFalseCopy(r)
}

func (c *ChangeMirrors) apply(tx *Tx) (string, error) {
	primary, set, err := tx.findPrimary(c.Node, c.Replica)
	if err != nil {
		return "", err
	}
	share := tx.Share(primary.Share)
	if c.Version != set.Version {
		return "", wrapf(cairn.ErrStale, "%s: its mirrors are at version %d, not %d", share.Ref(), set.Version, c.Version)
	}
	if c.Successor != "" {
		return string(c.Replica), c.handOver(tx, share, primary)
	}
	if !tx.CanLead(primary) || len(c.Mirrors) > 0 && set.NeedsRescan {
		return "", wrapf(cairn.ErrStale, "%s: its data is being replaced or compared, so its mirrors cannot change", share.Ref())
	}
	for _, id := range c.Mirrors {
		if r := tx.Replica(id); r == nil || r.Share != share.ID || r.Role != cairn.RoleStandby || r.State != cairn.ReplicaInSync && !tx.CanAdmit(r) {
			return "", wrapf(cairn.ErrStale, "%s: replica %s cannot be admitted", share.Ref(), id)
		}
	}
	set.Version++
	set.Eligible = slices.DeleteFunc(slices.Clone(set.Eligible), func(id cairn.ReplicaID) bool { return id == c.Disqualify })
	// A report that predates a loss must not confirm the detachments. A creation or revert ends only
	// with a report that follows the rescan.
	needsReport := c.IsLoss || set.NeedsRescan && c.IsRescanned
	set.NeedsRescan = set.NeedsRescan && !c.IsRescanned
	// The mirrors have streams in this term. With enough of them, no absent replica stays eligible.
	if tx.hasVersion(HealingVersion) && int64(1+len(c.Mirrors)) >= set.MinCopies {
		set.StoredTerm = set.Term
	}
	if c.IsLoss {
		tx.recordCacheLoss(share, &set, c.IsFlushed)
		share = tx.Share(share.ID)
	}
	putRow(tx, tx.mirrorSets, &set)
	tx.mirrored = append(tx.mirrored, share.ID) // The rescan may complete a conversion.
	c.setStates(tx, share)
	if tx.dispatchQueuedRules(share) || needsReport {
		tx.updateAllDesiredStates(share.ID, nil)
	}
	return string(c.Replica), nil
}

// setStates admits and ejects standbys. It admits first, so that a new snapshot keeps waiting for
// every member.
func (c *ChangeMirrors) setStates(tx *Tx, share *cairn.Share) {
	isAnyAdmitted := false
	for _, id := range c.Mirrors {
		if r := tx.Replica(id); r.State != cairn.ReplicaInSync {
			tx.emitEvent("replica.in_sync", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool))
			tx.putStandbySyncState(r, cairn.ReplicaInSync)
			if isAnyAdmitted = true; !tx.hasVersion(jointAdmissionVersion) {
				tx.updateSnapshotStatuses(share)
			}
		}
	}
	if isAnyAdmitted && tx.hasVersion(jointAdmissionVersion) {
		tx.updateSnapshotStatuses(share)
	}
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.State == cairn.ReplicaInSync && !slices.Contains(c.Mirrors, r.ID) {
			tx.emitEvent("replica.out_of_sync/ejected", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool), truncateMessage(c.Reason))
			tx.setStandbySyncState(share, r, cairn.ReplicaOutOfSync)
		}
	}
	tx.advancePromotion(share.ID)
}

// handOver makes the successor active. That needs no lease to expire, because the primary has
// stopped serving before it asks.
func (c *ChangeMirrors) handOver(tx *Tx, share *cairn.Share, primary *cairn.Replica) error {
	to := tx.Replica(c.Successor)
	if !tx.MirrorSet(share.ID).CanTakeOver(c.Successor) || to.ID == primary.ID || tx.Node(to.Node).State != cairn.NodeUp || share.Status == cairn.StatusDeleting || share.Restored != 0 {
		return wrapf(cairn.ErrStale, "%s: replica %s cannot take over", share.Ref(), c.Successor)
	}
	tx.notifyTasksOfTakeover(to)
	tx.switchActiveReplica(tx.Share(share.ID), tx.Replica(to.ID), cairn.Divergence{})
	tx.recordRoleFailure(share.ID, primary.ID, cairn.RoleHandedOver)
	tx.emitEvent("share.failover/handover", share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name, tx.Node(primary.Node).Name, truncateMessage(c.Reason))
	return nil
}

// failOverMirrored is the failover of a synchronous volume. A member or eligible replica takes over
// with all attachments. Any other replica lacks writes, which those that left later preserve.
func (f *Failover) failOverMirrored(tx *Tx, share *cairn.Share, from, to *cairn.Replica) error {
	if err := f.checkFencingAndPolicy(tx, share, from, to); err != nil {
		return err
	}
	set := tx.MirrorSet(share.ID)
	isLossless := set.CanTakeOver(to.ID)
	// A mirror is present as soon as it is created, empty. An asynchronous standby, or a former one,
	// has only its sync point.
	needsSyncPoint := !isLossless && to.OutOfSyncAt == 0
	if needsSyncPoint && checkID(cairn.KindSnapshot, f.Snapshot) != nil {
		return wrapf(cairn.ErrPrecondition, "%s: has never been complete", to.Ref())
	}
	tx.notifyTasksOfTakeover(to)
	tx.switchActiveReplica(tx.Share(share.ID), tx.Replica(to.ID), cairn.Divergence{})
	if needsSyncPoint {
		tx.updateDesiredState(tx.Replica(to.ID), func(w *cairn.ReplicaWant) { w.Revert = cmp.Or(w.Revert, f.Snapshot) })
	}
	if isLossless {
		tx.emitEvent("share.failover/sync", share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name, tx.Node(from.Node).Name)
		return nil
	}
	tx.restartMirrorsFrom(tx.Share(share.ID), func(r *cairn.Replica) bool {
		return set.CanTakeOver(r.ID) || r.IsAsync && r.Have.Presence == cairn.Present || r.OutOfSyncAt != 0 && r.OutOfSyncAt >= to.OutOfSyncAt
	})
	event := "share.failover/behind"
	if tx.leavesWritesInFailedPool(from) {
		event = "share.failover/behind_pool"
	}
	tx.emitEvent(event, share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name, tx.Node(from.Node).Name)
	return nil
}

// restartMirrorsFrom makes the active replica the only source of a volume's data, although it may
// lack acknowledged writes, and detaches all hosts. Each standby that may have newer data preserves
// it as a snapshot.
func (tx *Tx) restartMirrorsFrom(share *cairn.Share, mayBeNewer func(*cairn.Replica) bool) {
	tx.requestRescan(share)
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && mayBeNewer(r) {
			row := *r
			row.Have.Synced = "" // A mirror always takes the snapshot.
			if !r.IsAsync {
				row.OutOfSyncAt = cmp.Or(r.OutOfSyncAt, tx.meta.At) // RestoreState does not record it.
			}
			tx.preserveUnsyncedData(&row)
		}
	}
	tx.detachAllHosts(share)
	tx.recordRollback(share.ID)
	set := *tx.MirrorSet(share.ID)
	set.Members, set.Eligible, set.Losses = []cairn.ReplicaID{share.Active}, nil, set.Losses+1
	putRow(tx, tx.mirrorSets, &set)
}

// requestRescan ends the term and ejects all mirrors, because the active replica's data is about to
// change without them. It does nothing for other shares.
func (tx *Tx) requestRescan(share *cairn.Share) {
	old := tx.MirrorSet(share.ID)
	if old == nil {
		return
	}
	set := *old
	set.NeedsRescan, set.Term, set.Version = true, set.Term+1, set.Version+1
	putRow(tx, tx.mirrorSets, &set)
	tx.ejectMirrors(share)
}

func (tx *Tx) ejectMirrors(share *cairn.Share) {
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.State == cairn.ReplicaInSync {
			tx.setStandbySyncState(share, r, cairn.ReplicaOutOfSync)
		}
	}
}

// createMirrorSet gives a new volume its set, if its type replicates synchronously.
func (c *CreateShare) createMirrorSet(tx *Tx, share *cairn.Share) error {
	t := tx.EffectiveType(share, tx.Type(share.Type))
	if c.Found.IsOnVolume || c.Found.Key != "" {
		if err := tx.adoptVolumeShare(share, t); err != nil {
			return err
		}
		c.Found.adoptEncryption(tx, share.ID)
		return nil
	}
	if t.Replication != cairn.ReplicationSync {
		return nil
	}
	minCopies, err := t.MinCopies()
	switch {
	case err != nil:
		return err
	case c.Adopt != "":
		return wrapf(cairn.ErrNotSupported, "%s: type %s replicates synchronously; manage the object with another type, and then retype it", share.Ref(), t.Name)
	case len(c.Replicas) < minCopies:
		return wrapf(cairn.ErrInvalid, "%s: type %s has %s=%d, so it needs at least that many replicas, not %d", share.Ref(), t.Name, cairn.SpecMinCopies, minCopies, len(c.Replicas))
	}
	putRow(tx, tx.mirrorSets, &cairn.MirrorSet{
		Share: share.ID, MinCopies: int64(minCopies), NeedsRescan: share.Source != "",
		Scrub: cairn.ScrubState{IsComputingKnown: tx.hasVersion(ChecksumsVersion)},
	})
	if snap := tx.Snapshot(share.Source); snap != nil {
		tx.inheritDamage(share, snap.Share, snap)
	} else if share.CopyOf != "" {
		tx.inheritDamage(share, share.CopyOf, nil)
	}
	return nil
}

// lacksCopies reports whether a share is a synchronous volume whose hosts would have to wait.
func (v *View) lacksCopies(id cairn.ShareID) bool {
	set := v.MirrorSet(id)
	return set != nil && (!set.HasEnoughCopies() || set.NeedsRescan)
}

// endRevertWithoutMirrors ends a revert that waits for mirrors which cannot catch up. Its lock would
// keep them from being replaced. The eligible replicas still have the old data, so they may no
// longer take over.
func (tx *Tx) endRevertWithoutMirrors(share *cairn.Share) {
	set, active := *tx.MirrorSet(share.ID), tx.Replica(share.Active)
	isWorking := func(r *cairn.Replica) bool { return isPresentAndHealthy(r) && tx.Node(r.Node).State == cairn.NodeUp }
	if !tx.isRevertCommitted(share) || active.Want.Revert != "" || !active.Settled() || !isWorking(active) || set.NeedsRescan || tx.countNodes(share.ID, isWorking) >= set.MinCopies {
		return
	}
	task := tx.Task(share.ID)
	tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	tx.emitEvent("share.reverted", share.Project, share.Ref(), share.Name, tx.Snapshot(task.Snapshot).Name)
	set.Eligible, set.Version = nil, set.Version+1
	putRow(tx, tx.mirrorSets, &set)
	tx.dispatchQueuedRules(share)
	tx.updateAllDesiredStates(share.ID, nil)
}

// ejectColocatedMirrors keeps two replicas on one node from counting as two of MinCopies.
func (tx *Tx) ejectColocatedMirrors(share *cairn.Share) {
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.State == cairn.ReplicaInSync && tx.isFalseCopy(r) {
			tx.emitEvent("replica.out_of_sync/ejected", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool), "another copy is on the same node")
			tx.setStandbySyncState(share, r, cairn.ReplicaOutOfSync)
		}
	}
}

// isFalseCopy reports whether a standby shares its node with a member, while the members are on
// fewer than MinCopies nodes.
func (v *View) isFalseCopy(standby *cairn.Replica) bool {
	isOther := func(r *cairn.Replica) bool { return r.ID != standby.ID && r.State != cairn.ReplicaOutOfSync }
	return v.countNodes(standby.Share, func(r *cairn.Replica) bool { return isOther(r) && r.Node == standby.Node }) > 0 &&
		v.countNodes(standby.Share, isOther) < v.MirrorSet(standby.Share).MinCopies
}

// canStayEligible reports whether a replica that is not a member still has what it needs to take
// over. During a revert, that includes the snapshot, because it would have to repeat the revert.
func (v *View) canStayEligible(share *cairn.Share, r *cairn.Replica) bool {
	hasData := r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && r.Have.Fault.Code != cairn.FaultMissing
	return hasData && (!v.isRevertCommitted(share) || v.replicaHasUsableSnapshot(r.ID, v.Task(share.ID).Snapshot))
}

// updateMirrorSets brings the sets in line with the replicas that the command has changed.
func (tx *Tx) updateMirrorSets() {
	shares := slices.Compact(slices.Sorted(slices.Values(tx.mirrored)))
	for _, id := range shares {
		if tx.MirrorSet(id) != nil {
			tx.ejectColocatedMirrors(tx.Share(id))
			tx.updateMirrorSet(tx.Share(id))
			tx.endRevertWithoutMirrors(tx.Share(id))
			tx.failSnapshotsThatBlockMirrors(tx.Share(id))
		}
		tx.finishEndingMirroring(id)
	}
	tx.mirrored = nil
}

func (tx *Tx) updateMirrorSet(share *cairn.Share) {
	old, active := tx.MirrorSet(share.ID), tx.Replica(share.Active)
	set := *old
	set.Members, set.Eligible, set.Epoch = nil, nil, active.Epoch
	for r := range tx.ReplicasOf(set.Share) {
		if r.State != cairn.ReplicaOutOfSync {
			set.Members = append(set.Members, r.ID)
		} else if old.CanTakeOver(r.ID) && tx.canStayEligible(share, r) {
			set.Eligible = append(set.Eligible, r.ID)
		}
	}
	slices.Sort(set.Members)
	tx.advanceConversion(share, &set)
	if set.HasEnoughCopies() {
		set.Eligible, set.BlockedAt = nil, 0
	} else if set.BlockedAt == 0 {
		set.BlockedAt = tx.meta.At
	}
	if set.Epoch != old.Epoch {
		set.Term += set.Epoch - old.Epoch // After a restore, the term must jump as far as the epoch.
	} else if slices.Equal(set.Members, old.Members) && slices.Equal(set.Eligible, old.Eligible) &&
		set.MinCopies == old.MinCopies && set.TargetCopies == old.TargetCopies && set.BlockedAt == old.BlockedAt {
		return
	}
	set.Version++
	putRow(tx, tx.mirrorSets, &set)
	tx.markTasksDirty(string(set.Share))
	tx.notifyReplicaReconcilers(set.Share)
	tx.finishResizeIfComplete(set.Share)
	if set.MinCopies < old.MinCopies && tx.hasVersion(TaskFailuresVersion) {
		tx.updateSnapshotStatuses(share) // A new snapshot may have waited for more members.
	}
	// A creation or revert ends with the primary's first report that has enough copies.
	if set.HasEnoughCopies() && !old.HasEnoughCopies() {
		tx.updateDesiredState(tx.Replica(active.ID), nil)
	}
}
