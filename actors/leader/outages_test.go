package leader

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// wantBlocked checks that a task has stopped waiting, with a fault that contains the text.
func (f *fixture) wantBlocked(id cairn.TaskID, text string) {
	f.Helper()
	if task := f.View().DescribeTask(f.View().TaskByID(id)); !task.Blocked || !strings.Contains(task.Fault.Message, text) {
		f.Errorf("task %s: is blocked: %t, with fault %q; want %q", id, task.Blocked, task.Fault.Message, text)
	}
}

func TestRestoreStartsAgainWithoutItsNode(t *testing.T) {
	const size = 1 << 20
	startCopying := func(f *fixture, isPinned bool) {
		create := createShareCommand("a", healing, 1)
		create.Share.Size, create.Share.Pinned = 2*size, isPinned
		f.mustApply(&fsm.StartRestore{Create: fsm.CreateFencedShare{Create: *create}, Task: "restore", Repository: "r", Backup: "b", Size: size})
		f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
		f.mustApply(&fsm.StartAttempt{Node: "n1", Task: "restore", Attempt: 1})
		f.markNodeDown(1)
		advanceTime(time.Minute)
	}
	zonedTest(t, "mm", func(f *fixture, _ *Leader) {
		startCopying(f, false)
		f.wantProposedCommands("make a in n2/p")
		report := func() { f.reportReplicaRow(f.View().Replica(f.View().Share("a").Active), func(*cairn.ReplicaHave) {}) }
		if report(); f.View().Share("a").Status != cairn.StatusCreating {
			f.Fatal("the share is available before its data is copied again")
		}
		f.mustApply(&fsm.StartAttempt{Node: "n2", Task: "restore", Attempt: 2}, &fsm.EndAttempt{Node: "n2", Task: "restore", Attempt: 2})
		report()
		report()
		if task := f.View().TaskByID("restore"); task.State != cairn.TaskSucceeded {
			f.Errorf("the task is %s, in step %q", task.State, task.Step)
		}
		// The old replica has reserved the padded size, which must be released once.
		f.mustApply(&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})
		f.reportReplica("a", 1, func(h *cairn.ReplicaHave) { h.Presence, h.Size = cairn.Absent, 0 })
		if left := f.View().Provisioned("n1/p"); left != 0 {
			f.Errorf("the old pool has promised %d bytes", left)
		}
	})
	zonedTest(t, "mm", func(f *fixture, _ *Leader) {
		startCopying(f, true)
		f.wantProposedCommands()
		f.wantBlocked("restore", "the request allows no other node; start the node, or delete the share and restore again")
	})
}

func TestCloneReplacesMirrorThatDiesRightAfterItsAdmission(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, _ *Leader) {
		f.startMirroredClone()
		f.reportReplica("clone", 2, func(*cairn.ReplicaHave) {})
		f.setMirrors("clone", "clone-2")
		f.loseMirrors("image", "clone")
		advanceTime(time.Minute)
		f.wantProposedCommands("make clone in n3/p", "move image-2 to n3/p")
	})
}

func TestRetypeSaysWhyItRetainsItsOldReplica(t *testing.T) {
	loseSource := func(f *fixture) {
		f.startHeldRetype()
		f.markNodeDown(1)
		f.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "a", Replica: "a-3", Epoch: 1, Snapshot: "last", Keep: "kept", Forced: true}}})
		for range 2 {
			f.reportReplica("a", 3, func(*cairn.ReplicaHave) {})
		}
	}
	zonedTest(t, "mmm", func(f *fixture, _ *Leader) {
		loseSource(f)
		f.wantBlocked("move", "node n1 is down, and may have writes that no other replica has; start it, or remove its replica with force")
		f.mustApply(&fsm.RemoveReplica{Replica: "a-1", Force: true})
		if got := f.View().Share("a").Type; got != "new" {
			f.Errorf("the type is %s", got)
		}
	})
	zonedTest(t, "mmm", func(f *fixture, _ *Leader) {
		loseSource(f)
		f.mustApply(&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})
		f.reportReplica("a", 1, func(h *cairn.ReplicaHave) { h.Kept, h.Diverged = "kept", true })
		f.wantBlocked("move", "copy what you need from its diverged snapshots, and delete them")
	})
}

func TestHealthSaysHowToEndMoveAcrossDrivers(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		f.changePool(1, func(p *cairn.Pool) {
			p.Capabilities = slices.Insert(slices.Clone(p.Capabilities), 1, cairn.CapExchange)
		})
		other := *f.View().Pool("n1/p")
		other.ID, other.Node, other.Name, other.Driver = "n3/other", "n3", "other", "btrfs"
		f.mustApply(&fsm.RegisterPools{Node: "n3", Pools: []cairn.Pool{*f.View().Pool("n3/p"), other}})
		f.addShare("a", healing, 1, 2)
		f.markNodeDown(2)
		f.mustApply(&fsm.RemoveNode{Node: "n2", Force: true},
			&fsm.MoveShare{Share: "a", Task: "move", From: "a-1", To: fsm.Placement{ID: "a-3", Pool: other.ID}, Held: true})
		start() // Any earlier, the leader could replace the removed replica before the move begins.
		f.reportReplica("a", 3, reportInSync)
		advanceTime(rebuildAfter)
		if got := fmt.Sprint(f.View().ShareConditions(f.View().Share("a"))); !strings.Contains(got, "the repair waits until you cut over or cancel task move") {
			f.Errorf("conditions = %s", got)
		}
	})
}
