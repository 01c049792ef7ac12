package leader

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

func reportFault(code cairn.FaultCode) func(*cairn.ReplicaHave) {
	return func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: code, Message: "bad"} }
}

// startMoveToN3 starts an operator's move of the replica that "a" has on the node.
func (f *fixture) startMoveToN3(node int) {
	f.Helper()
	f.mustApply(&fsm.MoveShare{Share: "a", Task: "move", From: replicaID("a", node), To: fsm.Placement{ID: "a-3", Pool: "n3/p"}})
}

// startHeldRetype creates "a" on n1, and copies it to n3 for a type that excludes n4.
func (f *fixture) startHeldRetype() {
	f.Helper()
	f.addShare("a", healing, 1)
	f.mustApply(
		&fsm.CreateType{Type: cairn.ShareType{
			Name: "new", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Specs: map[string]string{placement.SpecFilter: `node.name != "n4"`},
		}},
		&fsm.RetypeShare{Share: "a", Type: "new", Task: "move", To: fsm.Placement{ID: "a-3", Pool: "n3/p"}, Held: true, DesiredReplicas: 2})
	f.reportReplica("a", 3, reportInSync)
}

func TestStuckMoveDoesNotDelayRebuild(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*fixture)
		want    []string // after the loss of n2
	}{
		"target is full": {func(f *fixture) {
			f.addShare("a", healing, 1, 2)
			f.startMoveToN3(1)
			f.reportReplica("a", 3, reportFault(cairn.FaultNoSpace))
		}, []string{"add a to n4/p"}},
		"target of the lost replica is full": {func(f *fixture) {
			f.addShare("a", healing, 1, 2)
			f.startMoveToN3(2)
			f.reportReplica("a", 3, reportFault(cairn.FaultNoSpace))
		}, []string{"cancel a", "move a-2 to n4/p"}},
		"move replaces the lost replica": {func(f *fixture) {
			f.addShare("a", healing, 1, 2)
			f.startMoveToN3(2)
		}, nil},
		"old replica cannot be deleted": {func(f *fixture) {
			f.addShare("a", healing, 1, 2, 5)
			f.startMoveToN3(5)
			f.finishMove("a")
			f.reportReplica("a", 5, reportFault(cairn.FaultInUse))
		}, []string{"add a to n4/p"}},
		"retype is held": {func(f *fixture) {
			f.startHeldRetype()
			f.mustApply(&fsm.AddReplica{Share: "a", Replica: fsm.Placement{ID: "a-2", Pool: "n2/p"}})
			f.reportReplica("a", 2, reportInSync)
		}, []string{"add a to n5/p"}},
	} {
		t.Run(name, func(t *testing.T) {
			zonedTest(t, "mmmmm", func(f *fixture, _ *Leader) {
				c.prepare(f)
				f.markNodeDown(2)
				advanceTime(2 * rebuildAfter)
				f.wantProposedCommands(c.want...)
			})
		})
	}
}

func TestRetypeEndsWithoutItsOldNode(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, _ *Leader) {
		f.startHeldRetype()
		f.mustApply(&fsm.CutOver{Share: "a", Move: "move"}, &fsm.AdvanceMove{Node: "n1", Share: "a", Move: "move", Promotion: "promote"})
		for range 4 {
			for _, node := range []int{1, 3} {
				f.reportReplica("a", node, func(h *cairn.ReplicaHave) { h.InSync, h.Sealed, h.Synced = true, "last", "last" })
			}
		}
		f.markNodeDown(1)
		f.mustApply(&fsm.AdvanceMove{Node: "n3", Share: "a", Move: "move"})
		advanceTime(interval)
		f.wantProposedCommands("add a to n2/p")
		if got := f.View().Share("a").Type; got != "new" {
			f.Errorf("the type is %s", got)
		}
	})
}

func (f *fixture) startOverwrite() {
	f.Helper()
	f.mustApply(&fsm.OverwriteVolume{Share: "a", Task: "restore", Repository: "r", Backup: "b", Size: 1 << 20})
}

func TestRestoreSurvivesTheLossOfItsRebuiltMirror(t *testing.T) {
	zonedTest(t, "mmmmm", func(f *fixture, _ *Leader) {
		f.mustApply(createPairCommand("a", cairn.MirroredType))
		f.syncPair("a")
		f.startOverwrite()
		f.loseMirrors("a")
		for i, want := range [][]string{{"move a-2 to n3/p"}, {"add a to n4/p"}} {
			advanceTime(rebuildAfter + retryInterval)
			f.wantProposedCommands(want...)
			for r := range f.View().ReplicasOn(nodeID(i + 3)) {
				f.reportReplicaRow(r, func(*cairn.ReplicaHave) {})
				f.setMirrors("a", r.ID)
			}
			f.markNodeDown(i + 3)
		}
	})
}

func TestHealthNamesTaskThatDelaysRebuild(t *testing.T) {
	zonedTest(t, "mmmm", func(f *fixture, _ *Leader) {
		f.mustApply(createPairCommand("a", cairn.MirroredType))
		f.syncPair("a")
		f.mustApply(&fsm.AddReplica{Share: "a", Replica: fsm.Placement{ID: "a-3", Pool: "n3/p"}})
		f.reportReplica("a", 3, func(*cairn.ReplicaHave) {})
		f.setMirrors("a", "a-2", "a-3")
		f.startOverwrite()
		for _, fault := range []fsm.Command{&fsm.SetNodeState{Node: "n3", State: cairn.NodeDown}, &fsm.RemoveNode{Node: "n3", Force: true}} {
			f.mustApply(fault)
			advanceTime(rebuildAfter)
			f.wantProposedCommands()
			all := f.View().ShareConditions(f.View().Share("a"))
			if !slices.ContainsFunc(all, func(c cairn.Condition) bool { return strings.Contains(c.Message, "repair waits for task restore") }) {
				f.Errorf("after %T, no condition names the task: %+v", fault, all)
			}
		}
	})
}
