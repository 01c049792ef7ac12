package leader

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func (f *fixture) wantRebalanceTaskState(state cairn.TaskState, text string) {
	f.Helper()
	task := f.View().DescribeTask(f.View().TaskByID("rebalance"))
	if got := task.Step + task.Result + "; " + task.Fault.Message + task.Warnings; task.State != state || !strings.Contains(got, text) {
		f.Errorf("the rebalance is %s with %q, want %s with %q", task.State, got, state, text)
	}
}

// TestRoleRebalanceResumesAfterLeaderChange checks that a role rebalance runs eight promotions at a
// time, and that the next leader resumes it.
func TestRoleRebalanceResumesAfterLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 2)
		var first []string
		for i := range 20 {
			f.addShare(fmt.Sprintf("s%02d", i), "manual", 1, 2)
			first = append(first, fmt.Sprintf("shift s%02d-2", i))
		}
		f.mustApply(&fsm.StartRebalance{Task: "rebalance", Roles: true, Total: 10})
		stop := f.startTerm(f.newLeader())
		f.wantProposedCommands(first[:8]...)
		f.completePromotion("s00", 1, 2)
		f.wantProposedCommands("shift s08-2")
		f.wantRebalanceTaskState(cairn.TaskRunning, "1 of 10 done")
		stop()
		defer f.startTerm(f.newLeader())()
		for i := 1; i <= 8; i++ {
			f.completePromotion(fmt.Sprintf("s%02d", i), 1, 2)
		}
		f.wantProposedCommands("shift s09-2")
		f.completePromotion("s09", 1, 2)
		f.wantProposedCommands("finish")
		f.wantRebalanceTaskState(cairn.TaskSucceeded, "10 of 10 done")
	})
}

func TestRebalanceMovesSharesBetweenPools(t *testing.T) {
	finishMove := func(f *fixture) {
		move := f.View().Move("a")
		const last = "sync-00000001-00000009-000000000001"
		for f.View().Move("a").Running() {
			for row := range f.View().ReplicasOf("a") {
				f.reportReplicaRow(f.View().Replica(row.ID), func(h *cairn.ReplicaHave) {
					if h.Presence, h.InSync, h.Synced = row.Want.Presence, true, row.Want.SyncTo; row.Want.Sealed {
						h.Sealed = last
					}
				})
			}
			home := f.View().Replica(f.View().Share("a").Active).Node
			f.applyCommand(fsm.Meta{At: 1, Actor: "test"}, &fsm.AdvanceMove{Node: home, Share: "a", Move: move.ID, Promotion: "t"})
		}
	}
	for name, c := range map[string]struct {
		meanwhile func(*fixture)
		commands  []string
		state     cairn.TaskState
		text      string
	}{
		"moves run sequentially": {finishMove, []string{"shift b-1 n2/p"}, cairn.TaskRunning, "1 of 2 done, share/b: copying"},
		"a share was deleted": {
			func(f *fixture) { f.mustApply(&fsm.DeleteShare{ID: "b", Recycle: true}); finishMove(f) },
			[]string{"shift b-1 n2/p", "skip b-1", "finish"}, cairn.TaskSucceeded, "1 of 2 done; skipped share/b: is deleted",
		},
		"the target is frozen": {
			func(f *fixture) { f.mustApply(&fsm.FreezePool{Pool: "n2/p", Frozen: true}); finishMove(f) },
			[]string{"skip b-1", "finish"}, cairn.TaskSucceeded, "frozen",
		},
		"the running move is cancelled": {
			func(f *fixture) { f.mustApply(&fsm.StopTask{Share: "a", Task: f.View().Move("a").ID}) },
			[]string{"finish"}, cairn.TaskFailed, "(move) was cancelled",
		},
		"the rebalance is cancelled": {func(f *fixture) { f.mustApply(&fsm.StopTask{Task: "rebalance"}); finishMove(f) }, nil, cairn.TaskCancelled, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newUpgradedFixture(t, 2)
				for _, name := range []string{"a", "b", "c", "d", "e"} {
					create := createShareCommand(name, "manual", 1)
					create.Share.Size = 1 << 47 // One eighth of the pool.
					f.mustApply(create)
					f.reportReplica(name, 1, func(*cairn.ReplicaHave) {})
				}
				f.mustApply(&fsm.StartRebalance{Task: "rebalance", Total: 2})
				defer f.startTerm(f.newLeader())()
				advanceTime(interval)
				f.wantProposedCommands("shift a-1 n2/p")
				c.meanwhile(f)
				f.wantProposedCommands(c.commands...)
				f.wantRebalanceTaskState(c.state, c.text)
			})
		})
	}
}

func TestRebalanceSkipsStandbyThatCannotTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 2)
		f.addShare("a", "auto", 1, 2)
		f.addShare("b", "auto", 1, 2)
		f.setTakeoverObstacle("a", 2, "needs space")
		f.mustApply(&fsm.StartRebalance{Task: "rebalance", Roles: true, Total: 1})
		defer f.startTerm(f.newLeader())()
		advanceTime(interval)
		f.wantProposedCommands("skip a-2", "finish")
		f.wantRebalanceTaskState(cairn.TaskFailed, "share/a: the replica on node n2 needs space")
	})
}
