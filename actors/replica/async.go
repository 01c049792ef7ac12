package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// asyncStrategy implements asynchronous replication: the active replica creates sync points, and
// standbys pull them. A share with one replica also uses this strategy, with no standbys.
type asyncStrategy struct {
	*subject
	results    *stepResults
	publisher  *publisher
	syncPoints syncPointManager
	activation activation
	scheduler  syncScheduler
	follower   follower
}

// asyncPassState is the state that asyncStrategy keeps across the retries within one call of
// Reconcile.
type asyncPassState struct{ isSyncDue, hasQueriedStandbys bool }

func newAsyncStrategy(s *subject, r *stepResults, exports *publisher, state *asyncPassState) *asyncStrategy {
	p := syncPointManager{s}
	a := &asyncStrategy{
		subject: s, results: r, publisher: exports, syncPoints: p, activation: activation{s, p, &state.hasQueriedStandbys},
		scheduler: syncScheduler{subject: s, mutator: mutator{s}, syncPoints: p}, follower: follower{subject: s, syncPoints: p},
	}
	state.isSyncDue = state.isSyncDue || a.scheduler.startSyncIntervalIfDue()
	a.scheduler.isDue = state.isSyncDue
	// The replica is not a standby, so discard any progress recorded while it was one.
	if s.want.Replica.Role != cairn.RoleStandby {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.syncStates, s.id)
		delete(s.syncStateCache, s.id)
	}
	return a
}

func (a *asyncStrategy) observeReplication(ctx context.Context, have *observation) error {
	switch sender, canSend := a.pool().(drivers.Sender); {
	case a.want.Replica.Role == cairn.RoleStandby:
		a.follower.updateProgressFromPool(have)
	case a.want.Replica.Role == cairn.RoleActive && canSend && have.isReady():
		if err := a.scheduler.observeSyncPoints(ctx, sender, have, a.publisher.hasUnpublishedExport()); err != nil {
			// Exports do not depend on this, so they come first. The next observation fails again.
			if _, isPending := a.results.nextStep(planExports(a.want, have)); !isPending {
				return wrapPoolError("changes", err)
			}
			have.SyncDue = false
		}
	}
	return nil
}

func (a *asyncStrategy) planNextSteps(ctx context.Context) (decision, error) {
	if a.findMirrorVolume(a.id) != nil {
		return decision{steps: a.planSuspended(opCloseMirror)}, nil
	}
	if err := a.activation.failOverIfStandbyIsNewer(ctx); err != nil {
		return decision{}, err
	}
	if err := a.activation.ensureLatestData(ctx); errors.Is(err, cairn.ErrNoSpace) {
		return decision{blocked: err}, nil
	} else if err != nil {
		return decision{}, err
	}
	a.activation.recordActiveRole(ctx)
	steps, err := planSteps(a.want, a.have)
	if errors.Is(err, cairn.ErrStale) {
		return decision{}, err
	}
	return decision{a.withMetadataRemoval(steps), cmp.Or(err, a.have.ReplayErr)}, nil
}

func (a *asyncStrategy) performStep(ctx context.Context, s Step) (handled bool, err error) {
	// Any change may raise the epoch, which erases the record of the active role.
	if s.Op == OpSeal || s.Op.changesData() && a.hasLiveDataOfActiveRole() {
		if err := a.syncPoints.preserveUnsyncedWrites(ctx); err != nil {
			return true, err
		}
	}
	switch s.Op {
	case OpPull:
		err = a.follower.pullFromActive(ctx)
		a.results.copyErr = a.follower.sourceErr
		return true, err
	case OpSync:
		return true, a.scheduler.createSyncPoint(ctx)
	case OpPrune:
		return true, a.scheduler.pruneUnusedSyncPoints(ctx)
	case OpPrepare:
		return true, a.syncPoints.revertToReceivedSnapshot(ctx, s.Snapshot)
	case opSuspend, opCloseMirror, opDeleteMetadata:
		return true, a.performConversionStep(ctx, s)
	}
	return false, nil
}

// hasLiveDataOfActiveRole reports whether a desired replica's live data is at least as new as its
// sync points.
func (a *asyncStrategy) hasLiveDataOfActiveRole() bool {
	return a.want.Replica.Want.Presence == cairn.Present && a.have.isReady() && a.have.Object.WasActive && a.have.newestSyncPoint() != ""
}

func (a *asyncStrategy) addToReport(have *cairn.ReplicaHave, failure error) {
	if a.addProgressToReport(have, failure); a.isFrozenForRecovery() {
		a.addRecoveryStateToReport(have)
	}
}

// addProgressToReport adds to have the progress that the state machine needs for a promotion. A
// standby reports its newest sync point only during a promotion, so routine replication writes no
// log entries.
func (a *asyncStrategy) addProgressToReport(have *cairn.ReplicaHave, failure error) {
	row, h := a.want.Replica, a.have
	have.Sealed, have.Synced, have.InSync = "", row.Have.Synced, false
	if a.observeErr != nil || !h.isReady() {
		have.Synced = ""
		if a.observeErr == nil && h.Object == nil && row.Role == cairn.RoleStandby {
			have.Kept, have.Diverged = row.Want.Keep.Snapshot, false
		}
		return
	}
	_, isServed := h.findExport("")
	isQuiescent := !isServed && (h.Object.Sealed || !h.CanSeal) && failure == nil
	if keep := row.Want.Keep; keep != (cairn.Divergence{}) && isQuiescent {
		snap := h.findSnapshot(keep.Snapshot)
		if have.Diverged = snap != nil && snap.Ready; have.Diverged || !h.HasWritesAfterBase {
			have.Kept = keep.Snapshot
		}
	}
	newest := h.newestSyncPoint()
	switch row.Role {
	case cairn.RoleActive:
		if row.Want.Sealed && isQuiescent && h.SyncDue && h.UnsyncedBytes == 0 {
			have.Sealed = newest
		}
	case cairn.RoleStandby:
		if row.Want.SyncTo != "" && newest != row.Have.Synced {
			have.Synced = newest
		}
		have.InSync = failure == nil && row.Corrupt.Healthy() && (a.follower.inSync || a.follower.sourceErr != nil && row.State == cairn.ReplicaInSync)
		// Once the standby is in sync again, the record of its earlier divergence no longer
		// applies.
		if have.InSync && row.Want.Keep == (cairn.Divergence{}) {
			have.Kept, have.Diverged = "", false
		}
	}
}

// finishAttempt returns the delay until the next reconciliation: the rest of the sync interval for
// an active replica, and a full interval for a standby.
func (a *asyncStrategy) finishAttempt(ctx context.Context) (time.Duration, error) {
	switch err := a.measureSpaceForTakeover(ctx); {
	case err != nil:
		return 0, fmt.Errorf("measure the space for a takeover: %w", err)
	case len(a.want.Standbys) > 0:
		return a.scheduler.timeUntilNextSync(), nil
	case a.want.Replica.Role == cairn.RoleStandby:
		return a.want.Interval, nil
	}
	return a.cfg.Recheck, nil
}
