package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// reporter turns the outcome of an attempt into a report to the state machine.
type reporter struct {
	*subject
	results     *stepResults
	publisher   *publisher
	replication strategy
}

// proposeStatusReport proposes the observed state to the state machine, unless the rows already
// match it. A persistent fault is therefore reported only once.
func (r reporter) proposeStatusReport(ctx context.Context) error {
	row := r.want.Replica
	failure := cmp.Or(r.observeErr, r.results.replicaFailure(r.want))
	c := &fsm.ReportReplica{
		Node: r.cfg.Node, Replica: r.id, Generation: row.Generation, Epoch: row.Epoch,
		Have:      r.buildReplicaState(failure),
		RuleFault: r.faultFromError(cairn.Fault{}, r.publisher.ruleErr), Refused: r.publisher.rejectedRules,
		CopyFault: r.copyFault(),
	}
	c.HasOnlyResizeFailed = r.observeErr == nil && r.results.hasOnlyResizeFailed(r.want) && r.view.CommandVersion() >= fsm.RulesDuringResizeVersion
	c.IsGone = r.observeErr == nil && r.have.Object == nil && len(r.have.Exports) == 0 && r.view.CommandVersion() >= fsm.DenyWhileGoneVersion
	hasRuleResults := (failure == nil || c.HasOnlyResizeFailed) && r.publisher.hasUnreportedRuleResults() || c.IsGone && r.want.Denying
	if r.observeErr == nil && (r.have.isReady() || r.results.awaitsOrigin || row.Want.Presence != cairn.Present) {
		c.Snapshots = append(r.changedSnapshots(), r.unrecordedSnapshots()...)
	}
	r.replication.addToReport(&c.Have, failure)
	inSync := row.Role != cairn.RoleStandby || c.Have.InSync == (row.DisplayState() == cairn.ReplicaInSync)
	isCurrent := row.Have.Generation == row.Generation && (r.want.Share.Active != r.id || r.want.Share.ResumingSince == 0)
	if isCurrent && isSameReplicaState(row.Have, c.Have) && inSync && len(c.Snapshots) == 0 && c.CopyFault.Healthy() && !hasRuleResults {
		return nil
	}
	// failpoint: reporting
	err := r.propose(ctx, c)
	// failpoint: reported
	if err != nil {
		return fmt.Errorf("report: %w", err)
	}
	return nil
}

// copyFault returns a failure of replication if it ends a task. The others are only retried.
func (r reporter) copyFault() cairn.Fault {
	fault := r.faultFromError(cairn.Fault{}, cmp.Or(r.results.failed[stepKey{OpSync, ""}], r.results.copyErr))
	if len(r.view.CopyTasksFailedBy(r.want.Replica, fault.Code)) == 0 {
		return cairn.Fault{}
	}
	return fault
}

// firstError returns any failure of the attempt, including those that are not faults of the
// replica, so that the runtime retries the pass.
func (r reporter) firstError() error {
	if err := cmp.Or(r.observeErr, r.results.replicaFailure(r.want)); err != nil {
		return err
	}
	if r.publisher.ruleErr != nil {
		return r.publisher.ruleErr
	}
	for _, key := range r.results.failedSteps() {
		return r.results.failed[key]
	}
	if r.observeErr == nil && r.have.isReady() {
		for s, object := range r.have.pairSnapshots(r.want.Snapshots) {
			if err := r.checkSnapshotNotLost(s, object); err != nil {
				return err
			}
		}
	}
	return nil
}

// buildReplicaState returns the replica's state for the report. If the observation failed, the
// previously reported values remain.
func (r reporter) buildReplicaState(failure error) cairn.ReplicaHave {
	row := r.want.Replica
	have := row.Have
	have.Generation, have.Led = 0, false           // Clear Generation, because only the state machine sets it.
	if failure == nil || r.isFrozenForRecovery() { // A retry must still remove converted metadata.
		have.History, have.Term = cairn.ReplicaHistory{}, 0
	}
	have.Fault = cmp.Or(r.faultFromError(row.Have.Fault, failure), r.corruptionFault())
	have.SyncPoint, have.LacksSpace = "", false
	if r.observeErr != nil {
		return have
	}
	if r.have.isReady() && r.view.TracksSyncPoints(row.Share) {
		have.SyncPoint = r.have.newestSyncPoint()
	}
	switch object := r.have.Object; {
	case object != nil && r.have.isReady() && !r.isUnverifiedClone(r.results):
		have.Presence, have.Size = cairn.Present, object.Size
	case row.Want.Presence == cairn.Released && object == nil:
		have.Presence, have.Size = cairn.Released, 0
	case (row.Want.Presence == cairn.Absent || row.Want.Discard) && object == nil:
		have.Presence, have.Size = cairn.Absent, 0
	case row.Have.Presence == cairn.Present && !r.results.awaitsOrigin:
		// The object is missing or damaged. Keep it recorded as present, or the next pass would
		// recreate it empty.
	default:
		have.Presence, have.Size = cairn.Absent, 0
	}
	have.Locations = r.publisher.replicaLocations(row.Have.Locations)
	if r.isActiveWithCurrentEpoch() && row.Epoch > 1 && r.view.CommandVersion() >= fsm.LeadVersion {
		have.Epoch = row.Epoch
	}
	return have
}

// corruptionFault returns the corruption recorded for the replica in the cluster state. The actor
// reports it if no step has failed. It returns no fault during recovery from a restore of the
// cluster state, because an outdated record must not influence the choice of the newest replica.
func (r reporter) corruptionFault() cairn.Fault {
	if row := r.want.Replica; row.Want.Presence == cairn.Present && !r.isFrozenForRecovery() {
		return row.Corrupt
	}
	return cairn.Fault{}
}

// recordSnapshotTime records the current time as the creation time of a user snapshot.
func (a *Actor) recordSnapshotTime(snapshot cairn.SnapshotID) {
	// Skip sync points: their IDs already contain the time, and their entries in snapshotTimes
	// would never be removed.
	if _, point := ParseSyncPoint(snapshot); point {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.snapshotTimes[snapshot] = a.cfg.Now().UnixNano()
}

// snapshotCreationTime returns a snapshot's creation time for the report. It returns 0 if the time
// is unknown, or if the cluster's command version cannot carry it.
func (r reporter) snapshotCreationTime(s *WantSnapshot) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Want != cairn.Present || s.Have == cairn.Present {
		delete(r.snapshotTimes, s.Snapshot)
		return 0
	}
	if r.view.CommandVersion() < fsm.CutVersion {
		return 0
	}
	return r.snapshotTimes[s.Snapshot]
}

// changedSnapshots returns the observed state of each snapshot whose record in the cluster state is
// out of date.
func (r reporter) changedSnapshots() []fsm.SnapshotHave {
	var list []fsm.SnapshotHave
	for s, object := range r.have.pairSnapshots(r.want.Snapshots) {
		next := fsm.SnapshotHave{Snapshot: s.Snapshot, Have: cairn.Absent, Locations: r.publisher.exportLocations(s.Snapshot, s.Locations)}
		var failure error
		if object != nil && (object.Ready || s.Want != cairn.Present) {
			next.Have, next.Cut = cairn.Present, r.snapshotCreationTime(s)
		} else if s.Want == cairn.Absent && r.have.mayHaveSnapshot(s.Snapshot) {
			next.Have = cairn.Present // Reporting it absent would remove its row.
		} else if failure = r.checkSnapshotNotLost(s, object); failure != nil {
			// Keep the lost snapshot recorded as present, so that it is never recreated.
			next.Have = cairn.Present
		}
		next.Fault = r.faultFromError(s.Fault, cmp.Or(failure, r.snapshotStepFailure(s)))
		before := cmp.Or(s.Have, cairn.Absent)
		if next.Have != before || next.Fault != s.Fault || !slices.Equal(next.Locations, s.Locations) ||
			next.Have == cairn.Absent && s.Want != cairn.Present {
			list = append(list, next)
		}
	}
	return list
}

func (r reporter) snapshotStepFailure(s *WantSnapshot) error {
	if len(r.results.failed) == 0 {
		return nil
	}
	for _, op := range []Op{OpSnapshot, OpAdoptSnapshot, OpUnexport, OpDeleteSnapshot, OpReleaseSnapshot} {
		if err := r.results.failed[stepKey{op, s.Snapshot}]; err != nil {
			return err
		}
	}
	if err := r.results.failed[stepKey{OpExport, s.Snapshot}]; err != nil {
		return fmt.Errorf("%w: %w", errExport, err)
	}
	return nil
}

// checkSnapshotNotLost returns an error if a wanted snapshot that was reported present has
// disappeared. A standby's replicated snapshot does not count as lost: it is reported absent until
// the standby has fetched it again.
func (r reporter) checkSnapshotNotLost(s *WantSnapshot, object *drivers.SnapshotObject) error {
	if s.Want != cairn.Present || s.Have != cairn.Present || object != nil && object.Ready || r.want.Replica.Role == cairn.RoleStandby && !s.Diverged {
		return nil
	}
	return fmt.Errorf("snapshot is gone from the pool: %w", cairn.ErrNotFound)
}

func isSameReplicaState(a, b cairn.ReplicaHave) bool {
	return a.Presence == b.Presence && a.Size == b.Size && a.Fault == b.Fault && a.SyncPoint == b.SyncPoint && slices.Equal(a.Locations, b.Locations) &&
		a.Sealed == b.Sealed && a.Synced == b.Synced && a.Kept == b.Kept && a.Epoch == b.Epoch && a.Led == b.Led && a.History == b.History && a.Term == b.Term &&
		a.LacksSpace == b.LacksSpace
}
