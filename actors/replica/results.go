package replica

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// stepResults records the steps of one attempt, so that each runs only once.
type stepResults struct {
	done    map[stepKey]Step
	failed  map[stepKey]error
	blocked error // blocked is the reason why the last plan could not reach the desired state.
	copyErr error // copyErr is the reason why a standby without a fault has not received a snapshot.
	// awaitsOrigin is set if a missing mirror is not created yet; see syncStrategy.awaitOrigin.
	awaitsOrigin bool
}

func newStepResults() *stepResults {
	return &stepResults{done: make(map[stepKey]Step), failed: make(map[stepKey]error)}
}

// nextStep returns the first step that has not run in this attempt. An export with a different
// specification counts as a new step.
func (r *stepResults) nextStep(steps []Step) (Step, bool) {
	for _, s := range steps {
		previous, ok := r.done[s.key()]
		if r.failed[s.key()] != nil {
			// A mount on a full pool stops each primary. Repeating it with the next one would postpone
			// the report, and the deletion of snapshots.
			previous.Export.Primary = s.Export.Primary
		}
		if !ok || s.Op == OpExport && !isSameExport(previous.Export, s.Export) {
			return s, true
		}
	}
	return Step{}, false
}

func (r *stepResults) hasSucceeded(op Op) bool {
	_, isDone := r.done[stepKey{op, ""}]
	return isDone && !r.hasFailed(op)
}

// markNoEffectStepsFailed marks a step as failed if the driver reported success but the step is
// still needed. The observed state is more trustworthy than the driver's result, so the replica
// must not be reported as converged.
func (r *stepResults) markNoEffectStepsFailed(steps []Step) {
	for _, s := range steps {
		if r.failed[s.key()] == nil && !s.Op.mayRecurAfterSuccess() {
			r.failed[s.key()] = fmt.Errorf("%s: reported success but had no effect", s)
		}
	}
}

// replicaFailure returns the first failure, in the order of execution, that keeps the replica
// itself from its desired state.
func (r *stepResults) replicaFailure(w *Want) error {
	switch keys := r.failedSteps(); {
	case r.blocked != nil:
		return r.blocked
	case len(keys) > 0 && w.Replica.Want.Presence != cairn.Present:
		return r.failed[keys[0]] // Any failure blocks the removal of the replica.
	}
	for _, op := range []Op{opResetMetadata, opDeleteMetadata, opSuspend, opCloseMirror, opOpenMirror, OpCreate, OpClone, opVerifyClone, OpAdopt, OpUnexport, OpSeal, OpUnseal, OpResize, OpPull} {
		if err := r.failed[stepKey{op, ""}]; err != nil {
			return err
		}
	}
	want := w.Replica.Want
	for _, key := range []stepKey{
		{OpCopy, want.Source}, {OpPart, want.Source}, {OpSnapshot, want.Keep.Snapshot},
		{OpCheckRevert, want.Revert}, {OpRevert, want.Revert}, {OpPrepare, want.SyncTo},
	} {
		if err := r.failed[key]; err != nil {
			return err
		}
	}
	// Failing to create a sync point is normally not a fault. It is one while the replica is
	// read-only for a promotion, because the promotion waits for that sync point.
	if err := r.failed[stepKey{OpSync, ""}]; err != nil && want.Sealed {
		return err
	}
	if err := r.failed[stepKey{OpExport, ""}]; err != nil {
		return fmt.Errorf("%w: %w", errExport, err)
	}
	return nil
}

func (r *stepResults) hasFailed(op Op) bool { return r.failed[stepKey{op, ""}] != nil }

// hasOnlyResizeFailed reports whether the replica is in its desired state, except for its size.
func (r *stepResults) hasOnlyResizeFailed(w *Want) bool {
	others := stepResults{failed: maps.Clone(r.failed), blocked: r.blocked}
	delete(others.failed, stepKey{OpResize, ""})
	return r.hasFailed(OpResize) && others.replicaFailure(w) == nil
}

// failedSteps returns the keys of the failed steps in a deterministic order.
func (r *stepResults) failedSteps() []stepKey {
	keys := make([]stepKey, 0, len(r.failed))
	for key := range r.failed {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, func(a, b stepKey) int {
		return cmp.Or(cmp.Compare(a.op, b.op), cmp.Compare(a.snapshot, b.snapshot))
	})
	return keys
}
