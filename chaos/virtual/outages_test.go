package virtual

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// TestTaskOutlivesActiveReplica has the cases of TestOperations in which the task must also succeed
// while the disruption lasts. Its names are those of TestOperations, so the same exceptions apply.
func TestTaskOutlivesActiveReplica(t *testing.T) {
	type row struct {
		kind         cairn.TaskKind
		layout, step string
		disruption   disruption
	}
	m := newMatrix(t)
	for _, c := range testshard.Select(t, []row{
		{cairn.TaskRevert, "share-dr", "reverting", activeFails},
		{cairn.TaskFailover, "share-dr", "available", activeFails},
		{cairn.TaskFailover, "volume-dr", "available", activeDies},
		{cairn.TaskRetype, "volume-sync", "converting", activeDies},
		{cairn.TaskRestore, "share-dr", fsm.RestoreCopying, activeDies},
	}) {
		t.Run(string(c.kind)+"/"+c.layout+"/"+c.step+"/"+string(c.disruption), func(t *testing.T) {
			replay.Parallel(t)
			l := layouts[slices.IndexFunc(layouts, func(l layout) bool { return l.name == c.layout })]
			r := m.requests[c.kind][0]
			r.mustSucceed = true
			if got := m.run(t, testCase{l, []request{r}, c.step, c.disruption}); !slices.Contains(got.steps, c.step) {
				t.Errorf("the task has reached only the steps %q: %v", got.steps, got.rejection)
			}
		})
	}
}

func (t *trial) checkSucceeded() error {
	v := t.view()
	if task := v.TaskByID(t.tasks[0]); task.State != cairn.TaskSucceeded {
		return errors.New(describeTask(v, task))
	}
	return nil
}
