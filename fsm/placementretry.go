package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// lateRetryVersion is the command version from which a restore starts again in another pool after it
// has written data, and a new clone replaces a mirror that it had admitted.
const lateRetryVersion = 10

// PlaceElsewhere retries the creation of a share in another pool, after it failed in the pool of
// the active replica. It is recorded as a move with no data to copy, and Move.Why keeps the
// original fault. If a standby is in To.Pool, that one becomes active instead of a new replica.
// From may also be the result of FailedMirrorOfCreation, which a new mirror then replaces. If a clone
// has standbys, the command only deletes them.
type PlaceElsewhere struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	From  cairn.ReplicaID
	To    Placement
}

func (*PlaceElsewhere) opCode() Op                  { return OpPlaceElsewhere }
func (c *PlaceElsewhere) idempotencyTarget() string { return "share/" + string(c.Share) + "/move" }

func (c *PlaceElsewhere) apply(tx *Tx) (string, error) {
	share, from := tx.Share(c.Share), tx.Replica(c.From)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case from != nil && tx.isFailedMirrorOfCreation(share, from):
		return string(c.Task), c.replaceMirror(tx, share, from)
	case share.Active != c.From || !tx.CanRetryInAnotherPool(share):
		return "", wrapf(cairn.ErrStale, "%s: no longer needs another pool", share.Ref())
	}
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return "", err
	}
	for r := range tx.ReplicasOf(c.Share) {
		if r.Pool == c.To.Pool && tx.CanContinueCreation(r) {
			tx.continueCreation(share, r)
			return string(c.Task), nil
		}
	}
	if share.Source != "" && tx.discardStandbysOfClone(share) {
		return string(c.Task), nil
	}
	want, err := c.buildDesiredState(tx, share)
	if err != nil {
		return "", err
	}
	why, epoch := share.Fault.Message, from.Epoch+1
	if tx.canRestartRestore(share) {
		task := *tx.Task(c.Share)
		task.Step, task.Checkpoint, task.Warnings = RestoreCreating, "", ""
		tx.updateTask(&task)
	}
	putRow(tx, tx.moves, &cairn.Move{
		ID: c.Task, Share: c.Share, Project: share.Project, From: from.ID, To: c.To.ID, Source: from.Pool, Target: c.To.Pool,
		State: cairn.TaskRunning, StartedAt: tx.meta.At, Why: why,
	})
	for _, old := range slices.Collect(tx.ReplicasOf(c.Share)) {
		row := *old
		row.Epoch, row.Generation = epoch, row.Generation+1
		// Request deletion of the incomplete replica in the old pool.
		if row.ID == from.ID {
			row.Role, row.State, row.Want.Presence = cairn.RoleStandby, cairn.ReplicaOutOfSync, cairn.Absent
		}
		putRow(tx, tx.replicas, &row)
	}
	next := &cairn.Replica{Role: cairn.RoleActive, State: cairn.ReplicaActive, Epoch: epoch, Want: want}
	if err := tx.placeReplica(share, c.To, next, tx.Replica(from.ID)); err != nil {
		return "", err
	}
	row := *share
	row.Active, row.Fault = c.To.ID, cairn.Fault{}
	putRow(tx, tx.shares, &row)
	tx.emitEvent("share.elsewhere", row.Project, row.Ref(), row.Name, tx.poolLabelByID(from.Pool), tx.poolLabelByID(c.To.Pool), why)
	tx.stopWaitingFor([]*cairn.Replica{from})
	return string(c.Task), nil
}

// discardStandbysOfClone deletes the standbys of a clone that starts again, and reports whether it had
// any. They may have part of the failed replica's data. The leader adds new ones afterwards.
func (tx *Tx) discardStandbysOfClone(share *cairn.Share) (hadStandbys bool) {
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.ID != share.Active && r.Want.Presence == cairn.Present {
			tx.requestStandbyDeletion(share, r)
			hadStandbys = true
		}
	}
	return hadStandbys
}

// buildDesiredState returns that of the new replica. A clone prefers the snapshot in its own pool.
func (c *PlaceElsewhere) buildDesiredState(tx *Tx, share *cairn.Share) (want cairn.ReplicaWant, err error) {
	want = cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size, Source: share.Source}
	for _, source := range tx.WorkingSources(share) {
		if source.Pool == c.To.Pool {
			want.SourceReplica = source.ID
			return want, nil
		}
		if want.SourceReplica == "" || err != nil {
			want.SourceReplica, err = source.ID, tx.checkCanSendSnapshot(share, source.ID, c.To.Pool)
		}
	}
	return want, err
}

// WorkingSources returns the replicas from which a clone can get its snapshot now.
func (v *View) WorkingSources(s *cairn.Share) (sources []*cairn.Replica) {
	if s.Source == "" {
		return nil
	}
	for i := range v.InstancesOf(s.Source) {
		r := v.Replica(i.Replica)
		if i.Want == cairn.Present && i.Have == cairn.Present && i.Fault.Healthy() && r.Corrupt.Healthy() && !v.IsLost(r) {
			sources = append(sources, r)
		}
	}
	return sources
}

// canRestartClone reports whether the clone of a snapshot has lost its active replica, and can start
// again in another pool. A synchronous clone continues on a mirror instead.
func (v *View) canRestartClone(s *cairn.Share) bool {
	if !v.hasVersion(HealingVersion) || s.CopyOf != "" || v.MirrorSet(s.ID) != nil || !v.isUnreachable(v.Replica(s.Active)) {
		return false
	}
	for r := range v.ReplicasOf(s.ID) {
		if r.Want.Presence != cairn.Present && r.Have.Fault.Healthy() && !v.isUnreachable(r) {
			return false // Its node is about to be free for the new replica.
		}
	}
	return len(v.WorkingSources(s)) > 0
}

// canRestartRestore reports whether a restore has lost its only replica, and can start again in
// another pool. That loses nothing, because the share has never been served. In its last step it may
// have been. A synchronous volume continues on a mirror instead.
func (v *View) canRestartRestore(s *cairn.Share) bool {
	task := v.RunningRestore(s.ID)
	return task != nil && v.hasVersion(lateRetryVersion) && v.MirrorSet(s.ID) == nil && v.isUnreachable(v.Replica(s.Active)) && task.Attempts < MaxAttempts &&
		slices.Contains([]string{RestoreCreating, RestoreReady, RestoreCopying, RestoreCleaning, RestoreShrinking}, task.Step)
}

// findDownNodeOfCreation returns a node that is down, and why a new share cannot do without it. It
// returns "" if the creation may continue elsewhere.
func (v *View) findDownNodeOfCreation(s *cairn.Share) (_ cairn.NodeID, why string) {
	active, set := v.Replica(s.Active), v.MirrorSet(s.ID)
	isDown := func(r *cairn.Replica) bool { return r != nil && v.Node(r.Node).State == cairn.NodeDown }
	isAllowed := func(n *cairn.Node) bool { return n.State == cairn.NodeUp && slices.Contains(s.Zones, n.Zone) }
	canClone := func(r *cairn.Replica) bool { return !isDown(r) && v.CloneSource(r) != nil }
	switch source := v.Replica(active.Want.SourceReplica); {
	case s.Status != cairn.StatusCreating, !v.hasVersion(HealingVersion):
	case set != nil && len(set.Members)+len(set.Eligible) > 1, slices.ContainsFunc(slices.Collect(v.ReplicasOf(s.ID)), canClone):
	case isDown(source) && active.Have.Presence != cairn.Present && len(v.WorkingSources(s)) == 0:
		// The failover of its source is about to fail a direct copy.
		if origin := v.Share(source.Share); s.CopyOf == "" || v.Type(origin.Type).Failover != cairn.FailoverAuto || v.CountWorkingCopies(origin) == 0 {
			return source.Node, "no other node has the data to clone"
		}
	case !isDown(active):
	case s.Pinned, len(s.Zones) > 0 && !slices.ContainsFunc(slices.Collect(v.StorageNodes()), isAllowed):
		return active.Node, "the request allows no other node"
	case active.Have.Presence == cairn.Present && !v.canRestartRestore(s), active.Want.Adopt != "", s.CopyOf != "", s.Source != "" && set != nil:
		return active.Node, "no other node can continue the creation"
	}
	return "", ""
}

// FailedMirrorOfCreation returns a mirror without which a new synchronous volume cannot get its
// min_copies, and which has failed, or nil.
func (v *View) FailedMirrorOfCreation(s *cairn.Share) *cairn.Replica {
	for r := range v.ReplicasOf(s.ID) {
		if v.isFailedMirrorOfCreation(s, r) {
			return r
		}
	}
	return nil
}

func (v *View) isFailedMirrorOfCreation(s *cairn.Share, r *cairn.Replica) bool {
	set := v.MirrorSet(s.ID)
	if set == nil || s.Status != cairn.StatusCreating || !s.Fault.Healthy() || !v.hasVersion(HealingVersion) {
		return false
	}
	if move := v.Move(s.ID); move.Running() && move.Lost && (r.ID == move.From || r.ID == move.To) {
		return false // A rebuild during an import handles its own replicas.
	}
	return r.Share == s.ID && r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && (!set.CanTakeOver(r.ID) || v.isStillUnwritten(s, set)) &&
		!v.canTakePartInCreation(r) && !v.isPoolAwaited(r) && v.countNodes(s.ID, v.canTakePartInCreation) < set.MinCopies
}

// isStillUnwritten reports whether nothing can have written to a volume that is being created, so that
// no mirror has data that the primary lacks. The primary of a clone must have cloned the source itself.
// After a recovery of the cluster, the rows may be older than the data.
func (v *View) isStillUnwritten(s *cairn.Share, set *cairn.MirrorSet) bool {
	task, primary := v.Task(s.ID), v.Replica(s.Active)
	hasCloned := v.hasVersion(lateRetryVersion) && primary.Epoch == 1 && !set.NeedsRescan
	return (s.Source == "" || hasCloned) && s.Restored == 0 && set.Losses == 0 && !v.mayHaveClients(s, "") && (!task.Running() || task.Step == cairn.StepCreating)
}

func (v *View) canTakePartInCreation(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Fault.Healthy() && !v.isUnreachable(r)
}

func (c *PlaceElsewhere) replaceMirror(tx *Tx, share *cairn.Share, failed *cairn.Replica) error {
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return err
	}
	if err := tx.addStandby(share, c.To, nil); err != nil {
		return err
	}
	tx.emitEvent("share.elsewhere", share.Project, share.Ref(), share.Name, tx.poolLabelByID(failed.Pool), tx.poolLabelByID(c.To.Pool), "its mirror there has failed")
	tx.requestStandbyDeletion(tx.Share(share.ID), failed)
	return nil
}

// CanContinueCreation reports whether a standby may replace the active replica of a share for which
// CanRetryInAnotherPool is true. No client has written yet, so the standby lacks nothing.
func (v *View) CanContinueCreation(standby *cairn.Replica) bool {
	share := v.Share(standby.Share)
	isWorking := func(r *cairn.Replica) bool {
		return r.Role == cairn.RoleStandby && v.canTakePartInCreation(r)
	}
	needed, _ := v.Type(share.Type).MinCopies() // A stored type is valid.
	// A share server stays on the node that was chosen for it, but a file server follows a restored
	// share. The standby of a clone lacks its data.
	return v.hasVersion(HealingVersion) && (share.Network == "" || v.isRestoredOnFileServer(share)) && share.Source == "" && isWorking(standby) && v.countNodes(share.ID, isWorking) >= int64(needed)
}

// continueCreation makes the standby active, and deletes the incomplete replica that it replaces.
func (tx *Tx) continueCreation(share *cairn.Share, to *cairn.Replica) {
	from := tx.Replica(share.Active)
	tx.switchActiveReplica(share, to, cairn.Divergence{})
	tx.emitEvent("share.elsewhere", share.Project, share.Ref(), share.Name, tx.poolLabelByID(from.Pool), tx.poolLabelByID(to.Pool), share.Fault.Message)
	tx.requestStandbyDeletion(tx.Share(share.ID), tx.Replica(from.ID))
}

// CanRetryInAnotherPool reports whether the creation of a share is failing in its pool, and nothing
// ties the share to that pool. A primary that has had mirrors hands over to one of them instead.
func (v *View) CanRetryInAnotherPool(s *cairn.Share) bool {
	if set := v.MirrorSet(s.ID); set != nil && len(set.Members)+len(set.Eligible) > 1 {
		return false
	}
	active := v.Replica(s.Active)
	return s.Status == cairn.StatusCreating && !s.Fault.Healthy() && !s.Pinned && (s.Source == "" || v.canRestartClone(s)) &&
		active.Want.Adopt == "" && (active.Have.Presence != cairn.Present || v.canRestartRestore(s)) && !v.Move(s.ID).Running() && !v.isPoolAwaited(active)
}

// SharesBeingCreated yields the shares that are being created.
func (v *View) SharesBeingCreated() func(yield func(*cairn.Share) bool) {
	return scanIndex(v.shares, sharesCreating, "")
}
