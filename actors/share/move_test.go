package share

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestPausedMoveCompletesAfterCutover moves the active replica to another pool on the same node,
// with a manual cutover. The move must pause after the copy, and complete after the cutover.
func TestPausedMoveCompletesAfterCutover(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.machine.View().Pool("n1/data"), newSparePool(f, "n1")}})
	f.mustApply(&fsm.MoveShare{Share: "s", Task: "m", From: "r1", To: fsm.Placement{ID: "r3", Pool: "n1/spare"}, Held: true})
	if again := f.reconcile(f.first); again != movePollInterval {
		t.Errorf("during the copy the actor is requeued after %s", again)
	}
	f.reconcile(f.first)
	if step := f.machine.View().StepOf(f.machine.View().Move("s")); step != fsm.MoveHeld {
		t.Errorf("step of a held move = %s, want fsm.MoveHeld", step)
	}
	f.mustApply(&fsm.CutOver{Share: "s", Move: "m"})
	for range 4 {
		f.reconcile(f.second) // Running n2's actor does nothing, because n2 does not have the active replica.
		f.reconcile(f.first)
	}
	view := f.machine.View()
	if move := view.Move("s"); move.State != cairn.TaskSucceeded || view.Share("s").Active != "r3" || view.Replica("r1") != nil || view.Replica("r2") == nil {
		t.Errorf("active replica = %s after move %+v, want r3 and a completed move", view.Share("s").Active, move)
	}
}

// TestMoveCoolsDownAfterCancelledPromotion checks that a move waits five minutes before it retries
// a cancelled promotion, so that clients can write meanwhile.
func TestMoveCoolsDownAfterCancelledPromotion(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.machine.View().Pool("n1/data"), newSparePool(f, "n1")}})
	f.mustApply(&fsm.MoveShare{Share: "s", Task: "m", From: "r1", To: fsm.Placement{ID: "r3", Pool: "n1/spare"}})
	f.reportReplicasConverged()
	if _, err := f.first.Reconcile(t.Context(), "s"); err != nil {
		t.Fatal(err)
	}
	task := f.machine.View().Task("s")
	if !task.Running() {
		t.Fatalf("task = %+v after the target got in sync, want a running promotion", task)
	}
	f.mustApply(&fsm.StopTask{Share: "s", Task: task.ID})
	f.reportReplicasConverged()
	if again := f.reconcile(f.first); again != 5*time.Minute || f.machine.View().Task("s").Running() {
		t.Errorf("the actor is requeued after %s, with task %+v", again, f.machine.View().Task("s"))
	}
	f.now = f.now.Add(5 * time.Minute)
	f.reconcile(f.first)
	if !f.machine.View().Task("s").Running() {
		t.Error("the promotion was not restarted")
	}
}

func TestMoveIsHeldAfterThreeCutovers(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.machine.View().Pool("n1/data"), newSparePool(f, "n1")}})
	f.mustApply(&fsm.MoveShare{Share: "s", Task: "m", From: "r1", To: fsm.Placement{ID: "r3", Pool: "n1/spare"}})
	nextPromotion := func() *cairn.Task {
		f.reportReplicasConverged()
		f.now = f.now.Add(5 * time.Minute)
		if _, err := f.first.Reconcile(t.Context(), "s"); err != nil {
			t.Fatal(err)
		}
		return f.machine.View().Task("s")
	}
	for range 3 {
		f.mustApply(&fsm.StopTask{Share: "s", Task: nextPromotion().ID, Overdue: int64(time.Minute)})
	}
	if nextPromotion().Running() || !f.machine.View().Move("s").Held {
		t.Errorf("after three promotions: %+v, want a held move", f.machine.View().Move("s"))
	}
	f.mustApply(&fsm.CutOver{Share: "s", Move: "m"})
	if !nextPromotion().Running() {
		t.Error("a request to cut over has started no promotion")
	}
}

func newSparePool(f *fixture, node cairn.NodeID) cairn.Pool {
	p := *f.machine.View().Pool(cairn.MakePoolID(node, "data"))
	p.ID, p.Name = cairn.MakePoolID(node, "spare"), "spare"
	return p
}
