package fsm

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestTasksWithoutPointOfNoReturnCanBeCancelled(t *testing.T) {
	for _, op := range operations {
		if !op.HasPointOfNoReturn() && !op.CanBeCancelled() {
			t.Errorf("%s: has neither a point of no return nor a cancellation", op.Kind)
		}
	}
}

func cancelTask(t *testing.T, m *Machine, id cairn.TaskID) error {
	t.Helper()
	return tryApply(t, m, Meta{At: 1}, &StopTask{Share: m.View().TaskByID(id).Share, Task: id}).Err
}

func TestCancellationRemovesWhatTheTaskCreated(t *testing.T) {
	member := func(id string) CreateFromSnapshot {
		return CreateFromSnapshot{Create: CreateFencedShare{Create: *newCreateShareCommand(id, 1<<30)}}
	}
	countRows := func(v *View) string {
		return fmt.Sprint(v.shares.raw.len(), v.replicas.raw.len(), v.snapshots.raw.len(), v.groupSnapshots.raw.len(), v.running.raw.len())
	}
	for name, request := range map[string]Command{
		"share":          newCreateShareCommand("x", 1<<30),
		"several shares": &CreateShares{[]CreateFromSnapshot{member("x"), member("y")}},
		"snapshot":       &CreateSnapshot{cairn.Snapshot{ID: "p", Share: "s1", Name: "p"}},
		"group snapshot": &CreateGroupSnapshot{cairn.GroupSnapshot{ID: "gp", Group: "g1", Name: "gp"}, []MemberSnapshot{{"s1", "p"}, {"v1", "q"}}},
		"replica":        &AddReplica{Share: "v1", Replica: Placement{"r-new", "n3/fast"}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newThreeNodeMachine(t)
			before, id := countRows(m.View()), applyRequest(t, m, request)
			if err := cancelTask(t, m, id); err != nil {
				t.Fatal(err)
			}
			convergeAllReplicas(t, m)
			if state, after := m.View().TaskByID(id).State, countRows(m.View()); state != cairn.TaskCancelled || after != before {
				t.Errorf("task is %s with rows %s, want cancelled with %s", state, after, before)
			}
		})
	}
}

func TestCancellationKeepsAdoptedSnapshot(t *testing.T) {
	m, pool := newThreeNodeMachine(t), newPoolWithVolumes("n1", "fast")
	pool.Capabilities = slices.Sorted(slices.Values(append(pool.Capabilities, cairn.CapAdoptSnapshot)))
	mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{pool, newPoolWithVolumes("n1", "slow")}})
	mustApply(t, m, newCreateShareCommand("x", 1<<30))
	convergeAllReplicas(t, m)
	if err := cancelTask(t, m, applyRequest(t, m, &ManageSnapshot{cairn.Snapshot{ID: "p", Share: "x", Name: "p"}, "theirs"})); err != nil {
		t.Fatal(err)
	}
	if all := slices.Collect(m.View().InstancesOf("p")); all[0].Want != cairn.Released {
		t.Errorf("the snapshot is to become %s", all[0].Want)
	}
}

func TestRejectedCancellationLeavesTaskRunning(t *testing.T) {
	m, isProtected := newThreeNodeMachine(t), true
	id := applyRequest(t, m, newCreateShareCommand("x", 1<<30))
	mustApply(t, m, &UpdateShare{ID: "x", Protected: &isProtected})
	if err := cancelTask(t, m, id); !errors.Is(err, cairn.ErrPrecondition) || !m.View().TaskByID(id).Running() {
		t.Errorf("got %v, and the task is %s", err, m.View().TaskByID(id).State)
	}
}
