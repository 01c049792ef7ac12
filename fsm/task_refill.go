package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// RebuildCluster is RestoreState for a cluster that has also lost its pools. Each share keeps its
// row, rules and address. It gets empty replicas in its former pools, and a task that restores it.
// That task is called a refill. Unlike other restores, it does not delete the share when it fails.
type RebuildCluster struct {
	State RestoreState
	// Refills has an entry for each of View.SharesToRefill.
	Refills []Refill
}

// Refill specifies how a share gets its data back.
type Refill struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	// Replicas has a new ID for each of the share's replicas. With the old IDs, a pool that has
	// survived after all would lose its newer data.
	Replicas []cairn.ReplicaID
	// Repository and Backup are empty if no backup was found. Only Backup is empty if an operator
	// must choose one.
	Repository, Backup string
	Size               int64 // the share grows to it, if it is smaller
	Fallback           int64 // as in StartRestore
}

// ResumeRefill continues a refill that waits for a backup.
type ResumeRefill struct {
	Share              cairn.ShareID
	Repository, Backup string
	Size               int64 // size of the backup
}

func (*RebuildCluster) opCode() Op                { return OpRebuildCluster }
func (*RebuildCluster) idempotencyTarget() string { return "cluster" }

func (*ResumeRefill) opCode() Op                  { return OpResumeRefill }
func (c *ResumeRefill) idempotencyTarget() string { return "share/" + string(c.Share) }

const (
	refillParams = "refill"
	// restoreWaiting is the step of a refill that has no backup, or has failed.
	restoreWaiting = "waiting"
	noBackupText   = "no backup was found"
)

// IsRefill reports whether a task, which may be nil, is a running restore of RebuildCluster.
func IsRefill(t *cairn.Task) bool {
	return t.Running() && t.Kind == cairn.TaskRestore && t.Params == refillParams
}

// SharesToRefill returns the shares that RebuildCluster retains.
func (v *View) SharesToRefill() []*cairn.Share {
	return slices.DeleteFunc(slices.Collect(scanRows(v.shares, "")), func(s *cairn.Share) bool {
		return s.Deleted() || s.IsCachedImage || s.Status != cairn.StatusAvailable && !IsRefill(v.Task(s.ID))
	})
}

func (c *RebuildCluster) apply(tx *Tx) (string, error) {
	shares := tx.SharesToRefill()
	if !slices.EqualFunc(shares, c.Refills, func(s *cairn.Share, r Refill) bool {
		return s.ID == r.Share && len(r.Replicas) >= len(slices.Collect(tx.ReplicasOf(s.ID)))
	}) {
		return "", wrapf(cairn.ErrInvalid, "rebuild: was planned for another state")
	}
	for _, old := range shares {
		// The state is from the middle of an earlier rebuild. RestoreState would drop the share.
		if row, task := *old, tx.Task(old.ID); IsRefill(task) {
			tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
			row.Status = cairn.StatusAvailable
			putRow(tx, tx.shares, &row)
		}
	}
	if _, err := c.State.apply(tx); err != nil {
		return "", err
	}
	tx.forgetPoolContents()
	for i := range c.Refills {
		tx.startRefill(&c.Refills[i])
	}
	return string(c.State.Node), nil
}

// forgetPoolContents removes the rows of what no backup brings back.
func (tx *Tx) forgetPoolContents() {
	for _, snap := range slices.Collect(scanRows(tx.groupSnapshots, "")) {
		removeRow(tx, tx.groupSnapshots, string(snap.ID))
	}
	for _, s := range slices.Collect(scanRows(tx.shares, "")) {
		for _, snap := range slices.Collect(tx.SnapshotsOf(s.ID)) {
			tx.dropSnapshot(snap)
		}
		if s.Deleted() || s.IsCachedImage {
			tx.dropShare(s)
		}
	}
	for _, old := range slices.Collect(tx.Pools()) {
		row := *old
		row.IsLost, row.Filled, row.FilledAt, row.SlowAt, row.RepairedBytes = true, 0, 0, 0, 0
		putRow(tx, tx.pools, &row)
	}
	for _, n := range slices.Collect(tx.Nodes()) {
		tx.dropLoopFailures(n.ID)
	}
}

func (tx *Tx) startRefill(c *Refill) {
	if tx.Move(c.Share).Running() {
		tx.endMove(tx.Share(c.Share), cairn.TaskCancelled, cairn.Fault{})
	}
	removeRow(tx, tx.moves, string(c.Share))
	tx.recordRollback(c.Share)
	replicas := tx.dropReplicasForRefill(c.Share)

	row := *tx.Share(c.Share)
	row.Status, row.Active, row.Size = cairn.StatusCreating, c.Replicas[0], max(row.Size, c.Size)
	row.Source, row.CopyOf, row.IsFromCachedImage, row.Pinned, row.Scheduled = "", "", false, false, 0
	row.Restored, row.Recovery, row.Incomplete, row.Orphans, row.FencedHosts = 0, cairn.Recovery{}, cairn.Incomplete{}, nil, nil
	if row.IsOnVolume {
		row.FormattedSize = tx.FormattedSizeFor(row.Size)
	}
	// No limit applies, because the share has had this size before.
	tx.adjustUsage(&row, cairn.Limits{Bytes: row.DesiredReplicas * row.Size}, +1)
	for i, old := range replicas {
		tx.addProvisionedBytes(old.Pool, row.Size, 0)
		putRow(tx, tx.replicas, &cairn.Replica{
			ID: c.Replicas[i], Share: row.ID, Node: old.Node, Pool: old.Pool, Role: old.Role, State: old.State, IsPinned: old.IsPinned,
			Epoch: old.Epoch, Generation: 1, CreatedAt: tx.meta.At, Annotations: old.Annotations,
			Want: cairn.ReplicaWant{Presence: cairn.Present, Size: row.Size}, Have: cairn.ReplicaHave{Presence: cairn.Absent},
		})
	}
	row.Fault = tx.deriveShareFault(&row, tx.Replica(row.Active))
	putRow(tx, tx.shares, &row)
	tx.resetMirrorSet(row.ID, int64(len(replicas)))
	if row.IsVolume() { // A host that still runs has cached blocks that do not match the backup.
		for _, rule := range slices.Collect(tx.allRulesOf(row.ID)) {
			removeRow(tx, tx.rules, string(rule.ID))
		}
	}

	task := &cairn.Task{
		ID: c.Task, Kind: cairn.TaskRestore, Params: refillParams, Step: RestoreCreating, Repository: c.Repository, Backup: c.Backup, Size: row.Size,
	}
	if c.Fallback > row.Size && tx.MirrorSet(row.ID) == nil {
		task.Fallback = c.Fallback
	}
	if c.Backup == "" {
		task.Step, task.Fault = restoreWaiting, cairn.Fault{Code: cairn.FaultMissing, At: tx.meta.At, Message: noBackupText}
	}
	tx.startTask(&row, task)
}

// dropReplicasForRefill drops a share's replicas and refunds their quota. It returns the active one
// and the mirrors. The leader adds the other standbys when the data is complete.
func (tx *Tx) dropReplicasForRefill(id cairn.ShareID) []*cairn.Replica {
	s, all := tx.Share(id), slices.Collect(tx.ReplicasOf(id))
	tx.refundQuota(s, cairn.Limits{Bytes: s.DesiredReplicas * tx.reservedSize(s)})
	retained := []*cairn.Replica{tx.Replica(s.Active)}
	for _, r := range all {
		switch {
		case r.Want.Presence != cairn.Present, r.IsReplaced:
		case slices.ContainsFunc(retained, func(other *cairn.Replica) bool { return other.Node == r.Node }):
		case r.IsAsync || tx.MirrorSet(id) == nil:
			tx.recordMissingZone(r)
			tx.countMissingAsyncStandby(r, +1)
		case int64(len(retained)) < s.DesiredReplicas:
			retained = append(retained, r)
		}
	}
	for _, r := range all {
		tx.dropReplica(s, r)
	}
	return retained
}

// resetMirrorSet gives a synchronous share the set of a new one. If it lacks mirrors, MinCopies rises
// as in a conversion, because no mirror is added before the restore starts.
func (tx *Tx) resetMirrorSet(id cairn.ShareID, replicas int64) {
	old := tx.MirrorSet(id)
	if old == nil {
		removeRow(tx, tx.mirrorSets, string(id))
		return
	}
	copies := max(old.MinCopies, old.TargetCopies)
	set := cairn.MirrorSet{
		Share: id, Term: old.Term, Epoch: old.Epoch, Version: old.Version, MinCopies: min(copies, replicas), Scrub: cairn.ScrubState{IsComputingKnown: true},
	}
	if replicas < copies {
		set.TargetCopies = copies
	}
	putRow(tx, tx.mirrorSets, &set)
}

// isPoolAwaited reports whether a replica waits for its pool to be set up again. Otherwise all shares
// would move to the first node of a rebuilt cluster.
func (v *View) isPoolAwaited(r *cairn.Replica) bool {
	pool := v.Pool(r.Pool)
	return pool.IsLost && !pool.Frozen && !v.Node(r.Node).Draining
}

// suspendRefill makes a failed refill wait for ResumeRefill.
func (tx *Tx) suspendRefill(task *cairn.Task, fault cairn.Fault) {
	share, row := tx.Share(task.Share), *task
	row.Step, row.Fault, row.Backup = restoreWaiting, fault, "" // A backup that a task names cannot be deleted.
	tx.updateTask(&row)
	tx.emitEvent("backup.restore_failed/waiting", share.Project, share.Ref(), share.Ref(), fault.Message)
}

func (c *ResumeRefill) apply(tx *Tx) (string, error) {
	share, task := tx.Share(c.Share), tx.Task(c.Share)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case !IsRefill(task) || task.Step != restoreWaiting:
		return "", wrapf(cairn.ErrPrecondition, "%s: does not wait for a backup; restore the backup under another name", share.Ref())
	case c.Size > share.Size:
		return "", wrapf(cairn.ErrInvalid, "backup %s: has %s, which does not fit into %s; restore it under another name",
			c.Backup, cairn.FormatSize(c.Size), cairn.FormatSize(share.Size))
	}
	if err := tx.checkBackupToRestore(c.Repository, c.Backup); err != nil {
		return "", err
	}
	row, presence := *task, cairn.Absent
	row.Checkpoint = "" // It may be of another backup.
	row.Step, row.Repository, row.Backup, row.Attempts, row.Fault = RestoreCleaning, c.Repository, c.Backup, 0, cairn.Fault{}
	if tx.MirrorSet(share.ID) != nil { // Mirrors cannot follow a cleaning, so the attempt overwrites them.
		row.Step, presence = RestoreCreating, cairn.Present
	}
	tx.updateTask(&row)
	tx.updateDesiredState(tx.Replica(share.Active), func(w *cairn.ReplicaWant) { w.Presence, w.Size = presence, share.Size })
	tx.task = task.ID
	tx.emitEvent("backup.restoring", share.Project, share.Ref(), share.Ref(), c.Backup, c.Repository)
	return string(share.ID), nil
}

// refillFault returns why a refill waits.
func refillFault(t *cairn.Task) cairn.Fault {
	fault := t.Fault
	if fault.Message == noBackupText && t.Repository != "" {
		fault.Message = "its newest backup in repository " + t.Repository + " is empty, incomplete, missing or wrongly dated, or the state lacks its encryption; choose a backup"
	}
	return fault
}

func (v *View) describeRestore(t *cairn.Task) {
	if t.Step == restoreSnapshotting {
		v.describeSafetySnapshot(t)
	} else if t.Step == restoreWaiting {
		t.Blocked, t.Fault = true, refillFault(v.Task(t.Share))
	} else if node, why := v.findDownNodeOfCreation(v.Share(t.Share)); node != "" {
		v.blockOnNode(t, node, why+"; start the node, or delete the "+string(v.Share(t.Share).Ref().Kind)+" and restore again")
	}
}

// refillConditions returns a condition until the share has its data back.
func (v *View) refillConditions(s *cairn.Share) []cairn.Condition {
	if s.Status != cairn.StatusCreating || !IsRefill(v.Task(s.ID)) {
		return nil
	}
	task := v.Task(s.ID)
	c := cairn.Condition{
		Health: cairn.HealthUnavailable, Reason: cairn.ReasonRestoring, Since: task.StartedAt,
		Message: "it is not served until backup " + task.Backup + " from repository " + task.Repository + " is restored",
	}
	if task.Step == restoreWaiting {
		c.Reason, c.Message = cairn.ReasonNotRestored, "it is not served, because its data could not be restored: "+refillFault(task).Message
	}
	return []cairn.Condition{c}
}
