package fsm

import (
	"time"

	"github.com/cairn-storage/cairn"
)

func failoverOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskFailover,
		Runner:    RunByReplicas,
		Steps:     []string{"available"},
		Activity:  "failing over",
		Outcome:   "available",
		requests:  []Command{&FailoverShares{}},
		succeeds:  "the new active replica is served",
		noReturn:  "the request",
		effect:    ignoresLocks,
		lock:      &lock{allows: changesRules | deletesShare | harmless, check: (*View).checkNoPendingTakeover},
		progress:  (*View).progressUntilServed,
		waitsFor:  (*View).waitsForServingReplicas,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no"},
		failover:  continuesAfterFailover(),
	}
}

// FailoverShares promotes standbys of shares whose active replica is on a down node. Each failover
// succeeds or fails separately, as Result.Each reports. The leader queries the candidates first and
// puts their responses into the command.
type FailoverShares struct{ Failovers []Failover }

// Failover describes the failover of one share.
type Failover struct {
	Share   cairn.ShareID
	Replica cairn.ReplicaID // standby that becomes active
	// Epoch is the share's epoch at the time when the leader asked the standbys for their sync
	// points. The failover is rejected if the epoch has changed since.
	Epoch uint64
	// Snapshot is the standby's newest sync point, taken Window nanoseconds before the decision.
	// Later writes exist only on the old active replica, which preserves them as the snapshot Keep
	// when its node returns.
	Snapshot cairn.SnapshotID
	Window   int64
	Keep     cairn.SnapshotID
	// Forced is set by an operator. It ignores the failover policy, whether the standby is in sync,
	// and whether the active replica's node is up.
	Forced bool
	// Missing is set if the active replica's pool is reported missing; its node may still be up.
	// Such a failover is safe. The node must report that the pool is back before it uses the pool
	// again, and by then it has learned of the failover.
	Missing bool `since:"3"`
	// Back, if set, reverts the share to the user snapshot Back.Base before it is served. Newer
	// data is preserved as the snapshot Back.Snapshot.
	Back cairn.Divergence `since:"3"`
	// IsFenced is set if the active replica's disk has failed on a node that is up. The leader has
	// let the node's lease expire, and grants the next one after the node has applied the failover.
	// A disk that is too slow to complete a promotion, or that fails to revert, counts as failed.
	IsFenced bool `json:",omitempty" since:"9"`
	// Downtime is the part of Window in which no client could write. It does not count for MaxRPO.
	Downtime int64 `json:",omitempty" since:"10"`
}

// DowntimeVersion is the command version from which a failover has a Downtime.
const DowntimeVersion = 10

// FailsOverAsync reports whether an automatic failover of the share can lose writes.
func (v *View) FailsOverAsync(s *cairn.Share) bool {
	t := v.Type(s.Type)
	return t.Failover == cairn.FailoverAuto && t.Replication != cairn.ReplicationSync
}

func (*FailoverShares) opCode() Op { return OpFailoverShares }
func (c *FailoverShares) idempotencyTarget() string {
	if len(c.Failovers) == 1 {
		return "share/" + string(c.Failovers[0].Share)
	}
	return "shares"
}

func (c *FailoverShares) apply(tx *Tx) (string, error) {
	for i := range c.Failovers {
		f, before := &c.Failovers[i], tx.Share(c.Failovers[i].Share)
		err := tx.withSavepoint(func() error { return f.apply(tx) })
		if err == nil && !f.Forced {
			tx.recordRoleFailure(f.Share, before.Active, cairn.RoleFailedOver)
		} else if err == nil {
			tx.setDisplaced(f.Share, false)
		}
		tx.each = append(tx.each, err)
	}
	return c.idempotencyTarget(), nil
}

func (f *Failover) apply(tx *Tx) error {
	if s := tx.Share(f.Share); s != nil && s.Restored != 0 && s.Status == cairn.StatusAvailable && tx.hasVersion(HistoryVersion) {
		return f.failOverInRecovery(tx, s)
	}
	share, to, err := f.findShareAndTarget(tx)
	if err != nil {
		return err
	}
	from := tx.Replica(share.Active)
	if tx.MirrorSet(share.ID) != nil {
		return f.failOverMirrored(tx, share, from, to)
	}
	if err := checkID(cairn.KindSnapshot, f.Keep); err != nil {
		return err
	}
	if err := f.promoteTarget(tx, share, to); err != nil {
		return err
	}
	event := "share.failover"
	if tx.leavesWritesInFailedPool(from) {
		event = "share.failover/pool"
	}
	tx.emitEvent(event, share.Project, share.Ref(), share.Name, tx.Node(to.Node).Name, tx.Node(from.Node).Name, f.Window)
	if f.Downtime > 0 {
		tx.emitEvent("share.downtime", share.Project, share.Ref(), share.Name, f.Downtime, f.Window-f.Downtime)
	}
	return nil
}

// failedPoolEventsVersion is the command version from which events say what stays in a failed pool.
const failedPoolEventsVersion = 10

func (v *View) leavesWritesInFailedPool(from *cairn.Replica) bool {
	return !v.Pool(from.Pool).Fault.Healthy() && v.hasVersion(failedPoolEventsVersion)
}

// HasDataToFailOver reports whether the share's status allows a failover to the standby. While a
// volume is being created or restored, only a mirror with all writes can continue that.
func (v *View) HasDataToFailOver(s *cairn.Share, to cairn.ReplicaID) bool {
	return s.Status == cairn.StatusAvailable ||
		s.Status == cairn.StatusCreating && v.MirrorSet(s.ID).CanTakeOver(to) && v.hasVersion(TaskFailuresVersion)
}

// findShareAndTarget returns the share and the replica that will become active.
func (f *Failover) findShareAndTarget(tx *Tx) (share *cairn.Share, to *cairn.Replica, err error) {
	share, to = tx.Share(f.Share), tx.Replica(f.Replica)
	switch {
	case share == nil:
		return nil, nil, notFoundError(cairn.KindShare, f.Share)
	case to == nil || to.Share != f.Share:
		return nil, nil, wrapf(cairn.ErrNotFound, "%s: has no replica %q", share.Ref(), f.Replica)
	case !tx.HasDataToFailOver(share, to.ID):
		return nil, nil, wrapf(cairn.ErrPrecondition, "%s: is %s, not available", share.Ref(), share.Status)
	case share.Restored != 0:
		return nil, nil, wrapf(cairn.ErrPrecondition, "%s: %s", share.Ref(), share.Fault.Message)
	}
	return share, to, nil
}

// promoteTarget validates the failover and makes the target replica active.
func (f *Failover) promoteTarget(tx *Tx, share *cairn.Share, to *cairn.Replica) error {
	if err := f.checkFailoverSnapshotIDs(tx, share); err != nil {
		return err
	}
	if err := f.checkFencingAndPolicy(tx, share, tx.Replica(share.Active), to); err != nil {
		return err
	}
	tx.interruptReplicationWait(to, f.Snapshot)
	tx.notifyTasksOfTakeover(to)
	tx.switchActiveReplica(tx.Share(f.Share), tx.Replica(f.Replica), cairn.Divergence{Snapshot: f.Keep, Base: f.Snapshot})
	tx.preserveNewerFormerMirrors(to)
	tx.detachAllHosts(tx.Share(f.Share))
	// Request the rollback to f.Back unless a task is still running. A running task here is a
	// user's revert to another snapshot, which takes precedence.
	if task := tx.Task(share.ID); f.Back != (cairn.Divergence{}) && !task.Running() {
		tx.updateDesiredState(tx.Replica(f.Replica), func(w *cairn.ReplicaWant) { w.Back = f.Back })
	}
	return nil
}

// checkFailoverSnapshotIDs validates the snapshots that a failover names. The sync point to start
// from must be valid. A snapshot that will preserve newer data must have an unused ID.
func (f *Failover) checkFailoverSnapshotIDs(tx *Tx, share *cairn.Share) error {
	to := tx.Replica(f.Replica)
	usesLiveData := f.Snapshot == "" && (f.Forced && tx.hasVersion(formerMirrorVersion) && IsFormerMirror(to) || tx.WasMirrorUntilRetype(to))
	if err := checkID(cairn.KindSnapshot, f.Snapshot); err != nil && !usesLiveData {
		return err
	}
	switch {
	case f.Back != (cairn.Divergence{}) && (f.Back.Snapshot == "" || f.Back.Snapshot == f.Keep || tx.Snapshot(f.Back.Snapshot) != nil):
		return wrapf(cairn.ErrInvalid, "%s: an unused snapshot ID is required to preserve the data that is newer than snapshot %s", share.Ref(), f.Back.Base)
	case f.Back != (cairn.Divergence{}) && !tx.replicaHasUsableSnapshot(f.Replica, f.Back.Base):
		return wrapf(cairn.ErrStale, "%s: replica %s does not have snapshot %s", share.Ref(), f.Replica, f.Back.Base)
	case f.Downtime < 0 || f.Window < f.Downtime:
		return wrapf(cairn.ErrInvalid, "%s: the sync point is in the future", share.Ref())
	case f.Keep != "" && tx.Snapshot(f.Keep) != nil:
		return wrapf(cairn.ErrExists, "snapshot %s: that identifier is taken", f.Keep)
	}
	return nil
}

// replicaHasUsableSnapshot reports whether the replica has the user snapshot, and that snapshot is
// available and not diverged.
func (v *View) replicaHasUsableSnapshot(id cairn.ReplicaID, snapshot cairn.SnapshotID) bool {
	snap, instance := v.Snapshot(snapshot), v.Instance(snapshot, id)
	return snap != nil && snap.Status == cairn.StatusAvailable && !snap.Diverged && instance != nil && instance.Have == cairn.Present
}

// checkFencingAndPolicy checks the fencing conditions and the failover policy. An active replica on
// a node that is up could still write, so replacing it requires a forced failover, a missing pool
// or a withheld lease.
func (f *Failover) checkFencingAndPolicy(tx *Tx, share *cairn.Share, from, to *cairn.Replica) error {
	t, node := tx.Type(share.Type), tx.Node(to.Node)
	switch {
	case f.Epoch != from.Epoch:
		return wrapf(cairn.ErrStale, "%s: was decided in epoch %d, but it is at %d", share.Ref(), f.Epoch, from.Epoch)
	case to.ID == from.ID:
		return wrapf(cairn.ErrInvalid, "%s: is the active replica already", to.Ref())
	case to.Want.Presence != cairn.Present:
		return wrapf(cairn.ErrPrecondition, "%s: is being removed", to.Ref())
	case to.Have.Presence != cairn.Present:
		return wrapf(cairn.ErrPrecondition, "%s: has never been complete", to.Ref())
	case to.Have.Fault.Code == cairn.FaultMissing:
		return wrapf(cairn.ErrPrecondition, "%s: %s", to.Ref(), to.Have.Fault.Message)
	case node.State != cairn.NodeUp:
		return wrapf(cairn.ErrPrecondition, "%s: its node %s is down", to.Ref(), node.Name)
	case to.Want.IsUnverified:
		return wrapf(cairn.ErrPrecondition, "%s: has not reported its data since the recovery of the cluster", to.Ref())
	case f.Missing && tx.Pool(from.Pool).Fault.Code != cairn.FaultPool:
		return wrapf(cairn.ErrStale, "%s: pool %s with the active replica is available again", share.Ref(), tx.poolLabel(tx.Pool(from.Pool)))
	case f.Forced:
		return nil
	case f.IsFenced && tx.Pool(from.Pool).Fault.Healthy() && !tx.isLeavingSlowPool(from) && !tx.FailsToRevert(share):
		return wrapf(cairn.ErrStale, "%s: pool %s with the active replica works again", share.Ref(), tx.poolLabel(tx.Pool(from.Pool)))
	case !f.Missing && !f.IsFenced && tx.Node(from.Node).State != cairn.NodeDown:
		return wrapf(cairn.ErrStale, "%s: node %s with the active replica is %s", share.Ref(), tx.Node(from.Node).Name, tx.Node(from.Node).State)
	case t.Failover != cairn.FailoverAuto:
		return wrapf(cairn.ErrPrecondition, "%s: type %s leaves failover to an operator", share.Ref(), t.Name)
	case to.State != cairn.ReplicaInSync && !tx.MirrorSet(share.ID).CanTakeOver(to.ID) && !f.allowsUnsynced(tx, to):
		return wrapf(cairn.ErrPrecondition, "%s: is %s", to.Ref(), to.State)
	case t.MaxRPO > 0 && f.Window-f.Downtime > t.MaxRPO:
		return wrapf(cairn.ErrPrecondition, "%s: %s of writes would be lost, and type %s allows %s", share.Ref(),
			time.Duration(f.Window-f.Downtime).Round(time.Millisecond), t.Name, time.Duration(t.MaxRPO))
	}
	return nil
}

// checkNoPendingTakeover returns an error while a new active replica still has to revert to its
// sync point. The check would also match a running revert or promotion, but checkEffect checks their
// locks first.
func (v *View) checkNoPendingTakeover(s *cairn.Share) error {
	if v.Replica(s.Active).Want.Revert != "" {
		return wrapf(cairn.ErrBusy, "%s: replica %s is still taking over", s.Ref(), s.Active)
	}
	return nil
}

func (c *FailoverShares) task(tx *Tx, _ string) taskSpec {
	if len(c.Failovers) != 1 || tx.each[0] != nil {
		return taskSpec{}
	}
	return tx.newShareTaskSpec(cairn.TaskFailover, c.Failovers[0].Share, "")
}
