package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/internal/policy"
)

// The operations that only replicas of synchronous volumes need.
const (
	opOpenMirror     Op = "start mirroring"
	opCloseMirror    Op = "stop mirroring"
	opResetMetadata  Op = "create the replication metadata"
	opDeleteMetadata Op = "delete the replication metadata"
)

// takeoverWait is how long a pass waits for a primary to start before it reports a fault.
const takeoverWait = 5 * time.Second

// shortRecheck is for events that wake no actor: the end of a promotion on the former primary, and
// the recovery of a gauge.
const shortRecheck = 2 * time.Second

// sealedMarker is the ReplicaHave.Sealed of a primary that serves no host. It names no snapshot,
// because the mirrors have the live data.
const sealedMarker cairn.SnapshotID = "unexported"

// syncStrategy implements synchronous replication. Package mirror moves the data; the strategy opens
// the replica for it, and routes the primary's exports, snapshots and extensions through it. It
// never seals, pulls or rolls back a standby, which would destroy acknowledged writes.
type syncStrategy struct {
	*subject
	results     *stepResults
	set         *cairn.MirrorSet
	primary     *volume.Primary // nil unless the replica runs as the primary
	hasWaited   bool            // whether this attempt has waited for the takeover
	isSyncDue   bool            // whether the asynchronous standbys' interval has elapsed
	awaitsClone bool            // whether the deletion of a temporary snapshot is postponed

	hasPostponedVersions bool // whether the plan omits steps for previous versions
	hasUnmeasuredPool    bool // whether the free space of a member is unknown

	origin *cairn.Replica // what a mirror that is rebuilt clones, or nil
}

func (m *syncStrategy) observeReplication(ctx context.Context, have *observation) error {
	have.CanSeal = false
	m.publishSyncPoint(have)
	if volume := m.findMirrorVolume(m.id); m.isFrozenForRecovery() && volume != nil {
		volume.lead(0, nil)
	} else if volume != nil && have.isReady() {
		m.observeFailedChanges(volume, have)
	}
	// In a recovery no step runs, but only an open replica has checked its history against its storage.
	if have.MirrorHistory.IsKnown() && !have.Object.Sealed {
		return m.openMirrorVolume(ctx, m.id, m.pool())
	}
	return nil
}

// observeFailedChanges adds the failures that the pool does not show.
func (m *syncStrategy) observeFailedChanges(volume *mirrorVolume, have *observation) {
	if m.want.Replica.Role == cairn.RoleActive {
		// An extension that failed after the file had grown must be repeated.
		have.Object.Size = min(have.Object.Size, volume.StoredSize())
	} else if failed := volume.FailedSnapshot(); failed != nil && isMirroredSnapshot(m.view.Snapshot(failed.ID)) {
		if snap := have.findSnapshot(failed.ID); snap == nil || !snap.Ready {
			m.results.failed[stepKey{OpSnapshot, failed.ID}], m.results.copyErr = failed.Err, failed.Err
		}
	}
}

func (m *syncStrategy) planNextSteps(ctx context.Context) (decision, error) {
	row, volume := m.want.Replica, m.findMirrorVolume(m.id)
	m.primary, m.want.primary = nil, nil
	shouldBeOpen := row.Want.Presence == cairn.Present && m.have.isReady() && row.Want.Keep == (cairn.Divergence{}) && !isReverting(row)
	var before Op // a step that must succeed before any other
	switch {
	case !shouldBeOpen && volume != nil:
		before = opCloseMirror
	case volume != nil && volume.HasLostFile():
		before = opCloseMirror // Opening it again replaces what is lost.
	case m.have.Damage != nil:
		return m.planDamagedReplica(ctx, m.have.Damage)
	case volume != nil && volume.Violation() != nil:
		volume.lead(0, nil) // It stays open, so that it stays stopped.
		return m.planDamagedReplica(ctx, volume.Violation())
	case row.Want.Presence != cairn.Present && !m.results.hasSucceeded(opDeleteMetadata):
		m.endOriginWait()
		before = opDeleteMetadata
	case row.Want.Presence == cairn.Present && !m.have.isReady():
		return m.planMissingReplica(ctx)
	case shouldBeOpen && m.have.Object.Sealed:
		before = OpUnseal
	case shouldBeOpen && volume == nil:
		// Only a running primary hands over by itself.
		if failure := m.results.failed[stepKey{opOpenMirror, ""}]; failure != nil && m.shouldHandOver(policy.WorseData) {
			return decision{}, m.handOverLostPrimary(ctx, failure)
		}
		return decision{steps: m.planOpening()}, nil
	case errors.Is(m.results.failed[stepKey{OpExport, ""}], drivers.ErrNodeUnfit) && m.shouldHandOver(policy.CannotExport):
		return decision{}, m.handOverTo(ctx, m.findSuccessor(policy.CannotExport), m.results.failed[stepKey{OpExport, ""}])
	case isReverting(row):
		if err := m.handOverFailedRevert(ctx); err != nil {
			return decision{}, err
		}
	}
	if before != "" {
		return decision{steps: append(planUnexportAll(m.have), Step{Op: before})}, nil
	}
	var blocked error
	if volume != nil {
		m.enableChecksums(ctx, volume)
		m.loadKey(ctx, volume)
		// The record must be complete before a step deletes the base.
		if err := volume.recordKey(ctx, m.view, row.Share); err != nil {
			return decision{blocked: err}, nil
		}
		m.refillBallast()
		if err := m.continueClone(ctx, volume); err != nil {
			return decision{}, err
		}
		if blocked = m.applyRole(ctx, volume); errors.Is(blocked, cairn.ErrStale) {
			return decision{}, blocked
		}
	}
	next, err := m.planWithoutStreams()
	// A replica that cannot start as the primary must still be able to give up that role.
	if next.blocked == nil && !row.Want.Sealed {
		next.blocked = blocked
	}
	next.steps = slices.Concat(next.steps, m.planAbandonedSnapshots(volume), m.planSyncPoints(volume))
	next.steps = m.postponeVersions(next.steps)
	return next, err
}

// applyRole starts or stops the primary. It returns why an active replica has none.
func (m *syncStrategy) applyRole(ctx context.Context, volume *mirrorVolume) (err error) {
	row := m.want.Replica
	if !m.view.CanLead(row) {
		volume.lead(0, nil)
		return nil
	}
	if volume.keyErr != nil {
		return volume.keyErr
	}
	if err := m.checkBase(ctx, volume); err != nil {
		return err
	}
	volume.lead(row.Epoch, mirrorCluster{m.Actor, m.id, row.Epoch})
	wait := time.Duration(0)
	if !m.hasWaited && m.findPrimary(m.id) == nil {
		actors.SetStep(ctx, "start as the primary")
		actors.ReleaseSlot(ctx)
		wait, m.hasWaited = takeoverWait*time.Duration(m.cfg.Patience), true
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if m.primary, err = volume.awaitPrimary(ctx); err != nil {
		m.keepMounts()
		if volume.writesWaitForSpace() && !errors.Is(err, cairn.ErrStale) && m.view.CommandVersion() >= fsm.HealingVersion {
			return nil // The report has the reason. A fault would end and return with each term.
		}
		return err
	}
	if m.primary.Losses() != m.set.CacheLosses() {
		// The rules of this view still admit the hosts that the loss has detached.
		return fmt.Errorf("the takeover has announced a loss: %w", cairn.ErrStale)
	}
	m.want.primary, m.want.harmlessLosses = m.primary.Limiter, m.set.HarmlessLosses
	// Hosts get the excess of a larger replica only once the mirrors have grown too.
	m.have.Object.Size = min(m.have.Object.Size, m.primary.Size())
	m.primary.SetSnapshots(slices.DeleteFunc(mirroredSnapshots(m.view, row.Share), func(id cairn.SnapshotID) bool {
		snap := m.have.findSnapshot(id)
		return snap == nil || !snap.Ready
	}))
	m.updatePrimary(m.id)
	m.continueEncryption(volume)
	return nil
}

// planWithoutStreams is planSteps without asynchronous replication, and without the steps that
// would wait for mirrors. A mirror gets its size from the primary.
func (m *syncStrategy) planWithoutStreams() (decision, error) {
	steps, err := planSteps(m.want, m.have)
	if errors.Is(err, cairn.ErrStale) {
		return decision{}, err
	}
	m.awaitsClone = slices.ContainsFunc(steps, m.isAwaitedByClone)
	canChange := m.primary != nil && m.set.HasEnoughCopies()
	return decision{blocked: err, steps: slices.DeleteFunc(steps, func(s Step) bool {
		return s.Op == OpPull || s.Op == OpPrepare || (m.needsPrimary(s) || m.needsMount(s)) && !canChange || m.mayBeArriving(s) ||
			m.isSnapshotForCopy(s) && m.primary == nil || m.isAwaitedByClone(s)
	})}, nil
}

func (m *syncStrategy) needsPrimary(s Step) bool {
	return s.Op == OpResize || s.Op == OpSnapshot && isMirroredSnapshot(m.view.Snapshot(s.Snapshot))
}

// planMissingReplica creates a replica, unless the cluster relies on its data.
func (m *syncStrategy) planMissingReplica(ctx context.Context) (decision, error) {
	row := m.want.Replica
	isActive, lost := row.Role == cairn.RoleActive, m.have.checkReplicaNotLost(m.want)
	switch {
	case isActive && lost != nil:
		if err := m.handOverLostPrimary(ctx, lost); err != nil {
			return decision{}, err
		}
		return m.planWithoutStreams()
	case !isActive && (m.set.CanTakeOver(m.id) || lost != nil && row.OutOfSyncAt != 0):
		// Reporting the loss keeps the mirror from being promoted. It is created again after that.
		return decision{blocked: lost}, nil
	case row.Want.Keep != (cairn.Divergence{}):
		return decision{}, nil // First report that there is no data to preserve.
	case !m.results.hasSucceeded(opResetMetadata):
		if m.results.awaitsOrigin = m.awaitOrigin(ctx); m.results.awaitsOrigin {
			return decision{}, nil
		}
		m.endOriginWait()
		return decision{steps: []Step{{Op: opResetMetadata}}}, nil
	case isActive:
		return m.planWithoutStreams()
	}
	return decision{steps: m.planMirrorCreation()}, nil
}

// planDamagedReplica gives up the active role. It deletes nothing, because the operator may be able
// to salvage data.
func (m *syncStrategy) planDamagedReplica(ctx context.Context, damage error) (decision, error) {
	if m.want.Replica.Role == cairn.RoleActive {
		if err := m.handOverLostPrimary(ctx, damage); err != nil {
			return decision{}, err
		}
	}
	return decision{steps: planUnexportAll(m.have), blocked: damage}, nil
}

// planAbandonedSnapshots deletes the snapshots that arrived from the primary after their deletion.
func (m *syncStrategy) planAbandonedSnapshots(volume *mirrorVolume) (steps []Step) {
	if volume == nil {
		return nil
	}
	volume.mu.Lock()
	defer volume.mu.Unlock()
	for _, object := range m.have.Object.Snapshots {
		if instance := m.view.Instance(object.ID, m.id); volume.created[object.ID] && instance == nil {
			steps = append(steps, Step{Op: OpDeleteSnapshot, Snapshot: object.ID})
		} else if instance != nil && instance.Want == cairn.Present {
			delete(volume.created, object.ID)
		}
	}
	return steps
}

// confirmAbandoned returns nil if a snapshot still has no row. The attempt's view cannot prove that
// even if it is linearizable, because the primary may have sent the snapshot after it was read.
func (m *syncStrategy) confirmAbandoned(ctx context.Context, id cairn.SnapshotID) error {
	view, err := m.cfg.Viewer.ReadView(ctx)
	if err == nil && view.Instance(id, m.id) != nil {
		return fmt.Errorf("is newer than the view: %w", cairn.ErrStale)
	}
	return err
}

func (m *syncStrategy) performStep(ctx context.Context, s Step) (handled bool, err error) {
	if s.Op == OpDeleteSnapshot {
		m.prepareDeletion(ctx)
	}
	if s.Op == OpSnapshot && m.primary != nil {
		if err := m.syncFiles(ctx, m.id); err != nil {
			return true, err
		}
	}
	switch {
	case m.isVersionStep(s):
		actors.ReleaseSlot(ctx) // Other shares may be failing over.
		return false, nil
	case s.Op == opOpenMirror:
		if err := m.discardAsyncStream(ctx); err != nil {
			return true, err
		}
		return true, m.openMirrorVolume(ctx, m.id, m.pool())
	case s.Op == opResetMetadata:
		return true, volume.ResetMetadata(ctx, m.pool(), m.id)
	case s.Op == opSuspend || s.Op == opCloseMirror || s.Op == opDeleteMetadata:
		return true, m.performConversionStep(ctx, s)
	case s.Op == OpSync:
		return true, m.createSyncPoint(ctx)
	case s.Op == OpCreate && m.want.Replica.Role == cairn.RoleStandby:
		return true, m.createMirror(ctx)
	case s.Op == opCloneMirror:
		m.cloneMirror(ctx)
		return true, nil
	case s.Op == OpClone:
		return true, m.cloneWithSums(ctx, m.buildCreateSpec(), m.want.Replica.Want.SourceReplica)
	case s.Op == OpCheckRevert && m.primary != nil && m.have.findSnapshot(s.Snapshot) != nil:
		if err := m.checkRevert(ctx, s.Snapshot); err != nil {
			// Do not wrap the error, whose sentinel would describe the live replica.
			return true, fmt.Errorf("%s: %w", err.Error(), cairn.ErrPrecondition)
		}
		return false, nil // The pool has its own check.
	case s.Op == OpDeleteSnapshot && !IsInternalSnapshot(s.Snapshot) && m.view.Instance(s.Snapshot, m.id) == nil:
		return false, m.confirmAbandoned(ctx, s.Snapshot)
	case m.isSnapshotForCopy(s):
		return true, m.createSnapshotForCopy(ctx, s.Snapshot)
	case !m.needsPrimary(s):
		return false, nil
	case m.isBaseStep(s):
		return true, m.startEncryption(ctx)
	case s.Op == OpResize:
		// Check first, because the mirrors grow before the primary, and cannot shrink again.
		if err := m.findMirrorVolume(m.id).CheckMaxSize(m.want.Replica.Want.Size); err != nil {
			return true, err
		}
		return true, m.primary.Grow(ctx, m.want.Replica.Want.Size)
	}
	defer m.recordSnapshotTime(s.Snapshot)
	return true, m.primary.Snapshot(ctx, s.Snapshot)
}

// checkRevert includes the metadata, which the revert opens when it can no longer be aborted.
func (m *syncStrategy) checkRevert(ctx context.Context, id cairn.SnapshotID) error {
	if err := volume.CheckMetadata(ctx, m.pool(), m.id); err != nil {
		return fmt.Errorf("promote another replica, and revert again: %w", err)
	}
	if err := m.primary.CheckRevert(ctx, id); err != nil {
		return m.explainRevertError(err)
	}
	return m.checkRevertFits(ctx, id)
}

func (m *syncStrategy) createMirror(ctx context.Context) error {
	if err := m.discardAsyncStream(ctx); err != nil {
		return err
	}
	if err := m.discardFailedClone(ctx); err != nil {
		return err
	}
	_, err := m.pool().Create(ctx, m.buildMirrorSpec())
	return err
}

// buildMirrorSpec gives a new mirror the size of the smallest snapshot. It grows while it repeats
// the snapshots, so that each gets its original size.
func (m *syncStrategy) buildMirrorSpec() drivers.CreateSpec {
	spec := m.buildCreateSpec()
	spec.Size = min(spec.Size, m.want.Share.Size)
	for _, id := range mirroredSnapshots(m.view, m.want.Share.ID) {
		spec.Size = min(spec.Size, m.view.Snapshot(id).Size)
	}
	return spec
}

// reportReplicationHealth reports why a mirror does not follow although its node is up, or why the
// checksums, the key or the measurements of free space fail.
func (m *syncStrategy) reportReplicationHealth(context.Context) {
	if m.cfg.ObserveReplication == nil {
		return
	}
	failure := cmp.Or(m.results.failed[stepKey{OpSync, ""}], m.findMirrorVolume(m.id).checkSums(), m.checkGauges())
	if m.want.Replica.Role == cairn.RoleStandby { // The active replica has a fault instead.
		failure = cmp.Or(m.findMirrorVolume(m.id).checkKey(), failure)
	}
	for _, status := range m.MirrorStatus(m.id) {
		view := m.cfg.Viewer.View() // The primary may have ejected a mirror that was removed during this pass.
		if r := view.Replica(status.Replica); r != nil && r.Want.Presence == cairn.Present && status.Err != nil && !status.IsCatchingUp && isReadyToMirror(view, r) {
			failure = fmt.Errorf("the mirror on node %s: %w", view.Node(r.Node).Name, status.Err)
		}
	}
	m.cfg.ObserveReplication(m.id, failure)
}

func (m *syncStrategy) addToReport(have *cairn.ReplicaHave, failure error) {
	row := m.want.Replica
	have.Epoch, have.Sealed, have.Synced, have.InSync = 0, "", "", row.State == cairn.ReplicaInSync
	if m.observeErr != nil {
		return
	}
	if row.IsAsync {
		have.InSync = failure == nil && m.have.isReady() && m.have.newestSyncPoint() != ""
	}
	if volume := m.findMirrorVolume(m.id); volume != nil && !row.IsAsync && m.view.CommandVersion() >= fsm.HealingVersion {
		have.LacksSpace = row.State == cairn.ReplicaOutOfSync && volume.LacksSpace() || volume.writesWaitForSpace()
	}
	if m.isFrozenForRecovery() && m.have.isReady() {
		m.addRecoveryStateToReport(have)
	}
	if _, isServed := m.have.findExport(""); isServed || failure != nil {
		return
	}
	if row.Want.Sealed {
		have.Sealed = sealedMarker
	}
	have.Kept, have.Diverged = "", false
	if keep := row.Want.Keep.Snapshot; keep != "" {
		snap := m.have.findSnapshot(keep)
		if have.Diverged = snap != nil && snap.Ready; have.Diverged || !m.have.isReady() {
			have.Kept = keep
		}
	}
}

func (m *syncStrategy) finishAttempt(context.Context) (time.Duration, error) {
	if m.results.awaitsOrigin {
		return m.originRecheck(), nil
	}
	if m.awaitsClone || m.want.Share.Status == cairn.StatusCreating && m.view.CloneSource(m.want.Replica) != nil {
		return cloneRecheck, nil
	}
	if m.hasPostponedVersions || m.hasUnmeasuredPool {
		return shortRecheck, nil
	}
	if m.hasAsyncStandbys() {
		return m.scheduler().timeUntilNextSync(), nil
	}
	return m.cfg.Recheck, nil
}
