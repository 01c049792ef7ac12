package replica

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// results records the steps of one attempt, so that each is taken once.
type results struct {
	done    map[stepKey]Step
	failed  map[stepKey]error
	blocked error // of the last decision
}

func newResults() *results {
	return &results{done: make(map[stepKey]Step), failed: make(map[stepKey]error)}
}

// next is the first step that this pass has not taken. An export is another step if it serves something else.
func (r *results) next(steps []Step) (Step, bool) {
	for _, s := range steps {
		taken, ok := r.done[s.key()]
		if !ok || s.Op == OpExport && !sameExport(taken.Export, s.Export) {
			return s, true
		}
	}
	return Step{}, false
}

// doubt makes failures of the steps that were taken, reported success, and are still to be done: to report the replica as
// settled would be believing the call more than the look.
func (r *results) doubt(steps []Step) {
	for _, s := range steps {
		if r.failed[s.key()] == nil && !s.Op.leavesNothing() {
			r.failed[s.key()] = fmt.Errorf("%s: reported success but had no effect", s)
		}
	}
}

// failure is what keeps the replica itself from being what is wanted: the first in the order of work.
func (r *results) failure(w *Want) error {
	switch keys := r.failures(); {
	case r.blocked != nil:
		return r.blocked
	case len(keys) > 0 && w.Replica.Want.Presence != cairn.Present:
		return r.failed[keys[0]] // whatever it is, it keeps the replica from going
	}
	for _, op := range []Op{OpCreate, OpClone, OpAdopt, OpUnexport, OpSeal, OpUnseal, OpResize, OpPull} {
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
	if err := r.failed[stepKey{OpSync, ""}]; err != nil && want.Sealed { // a promotion waits for it
		return err
	}
	if err := r.failed[stepKey{OpExport, ""}]; err != nil {
		return fmt.Errorf("%w: %w", errExport, err)
	}
	return nil
}

// failures lists the steps that failed, in a fixed order.
func (r *results) failures() []stepKey {
	keys := make([]stepKey, 0, len(r.failed))
	for key := range r.failed {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, func(a, b stepKey) int {
		return cmp.Or(cmp.Compare(a.op, b.op), cmp.Compare(a.snapshot, b.snapshot))
	})
	return keys
}
