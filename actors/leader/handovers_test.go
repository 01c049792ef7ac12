package leader

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// newServiceFixture returns three nodes with the NFS share "a", which is active on n1 and has a
// service address.
func newServiceFixture(t *testing.T, kind string) *fixture {
	f := newFixture(t, 3)
	for _, pool := range slices.Collect(f.View().Pools()) {
		node, row := *f.View().Node(pool.Node), *pool
		node.CommandVersion, row.Protocols = fsm.CurrentVersion, []cairn.Protocol{cairn.ProtocolNFS}
		row.Capabilities = []cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapSnapshot}
		f.mustApply(&fsm.RegisterNode{Node: node}, &fsm.RegisterPools{Node: node.ID, Pools: []cairn.Pool{row}})
	}
	c := createShareCommand("a", kind, 1, 2, 3)
	if c.Share.Protocol = cairn.ProtocolNFS; kind == "auto" {
		f.mustApply(&fsm.CreateFencedShare{Create: *c, Address: "10.0.0.9/24"})
	} else {
		f.mustApply(c)
	}
	for node := 1; node <= 3; node++ {
		f.reportReplica("a", node, func(h *cairn.ReplicaHave) { h.InSync = node > 1 })
	}
	return f
}

// failCheck makes the nodes report that a service check of share "a" fails.
func (f *fixture) failCheck(loop cairn.Loop, nodes ...int) {
	for _, node := range nodes {
		id := nodeID(node)
		f.mustApply(&fsm.ReportLoops{Node: id, Failing: []cairn.LoopFailure{{Node: id, ID: f.check(loop), Owner: string(id), Message: "broken"}}})
	}
}

func (f *fixture) passCheck(loop cairn.Loop, node int) {
	f.mustApply(&fsm.ReportLoops{Node: nodeID(node), Recovered: []cairn.LoopID{f.check(loop)}})
}

func (f *fixture) check(loop cairn.Loop) cairn.LoopID {
	ids := f.View().ServiceChecks(f.View().Share("a"))
	return ids[slices.IndexFunc(ids, func(id cairn.LoopID) bool { return id.Loop == loop })]
}

// runPromotionOfA plays the actors of share "a" until its promotion has ended.
func (f *fixture) runPromotionOfA() {
	f.Helper()
	for range 5 {
		for node := 1; node <= 3; node++ {
			row := f.View().Replica(replicaID("a", node))
			f.reportReplicaRow(row, func(h *cairn.ReplicaHave) {
				h.InSync, h.Synced = row.Role == cairn.RoleStandby, row.Want.SyncTo
				if row.Want.Sealed {
					h.Sealed = cairn.SnapshotID(fmt.Sprint("last-", row.Epoch))
				}
			})
		}
	}
	if task := f.View().Task("a"); task.State != cairn.TaskSucceeded {
		f.Fatalf("the promotion is %s", task.State)
	}
}

func TestHandover(t *testing.T) {
	for name, test := range map[string]struct {
		kind         string
		loop         cairn.Loop
		first, later []int
		want         []string
		reason       string
	}{
		"lost link":             {kind: "auto", loop: cairn.LoopLink, first: []int{1}, want: []string{"promote a-2"}},
		"blocked port":          {kind: "auto", loop: cairn.LoopPort, first: []int{1, 2}, want: []string{"promote a-3"}},
		"one standby is unfit":  {kind: "auto", loop: cairn.LoopServe, first: []int{1}, later: []int{2}, want: []string{"promote a-3"}},
		"all lose their link":   {kind: "auto", loop: cairn.LoopLink, first: []int{1}, later: []int{2, 3}, reason: "node n2 is not known to do better"},
		"no server starts":      {kind: "auto", loop: cairn.LoopServe, first: []int{1, 2, 3}, reason: "on node n3 cannot be served: broken"},
		"only a standby is hit": {kind: "auto", loop: cairn.LoopLink, first: []int{2}},
		"manual":                {kind: "manual", loop: cairn.LoopServe, first: []int{1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newServiceFixture(t, test.kind)
				l := f.newLeader()
				defer f.startTerm(l)()
				f.failCheck(test.loop, test.first...)
				advanceTime(policy.ConfirmTime - time.Millisecond)
				f.failCheck(test.loop, test.later...)
				advanceTime(3 * interval)
				f.wantProposedCommands(test.want...)
				f.wantWaitReason(l, "a", test.reason)
			})
		})
	}
}

func TestBudgetOutlivesElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newServiceFixture(t, "auto")
		l := f.newLeader()
		stop := f.startTerm(l)
		f.failCheck(cairn.LoopServe, 3)
		for _, move := range [][2]int{{1, 2}, {2, 1}, {1, 2}} {
			f.failCheck(cairn.LoopLink, move[0])
			advanceTime(policy.ConfirmTime + interval)
			f.wantProposedCommands(fmt.Sprint("promote a-", move[1]))
			f.runPromotionOfA()
			f.passCheck(cairn.LoopLink, move[0])
		}
		stop()
		defer f.startTerm(l)()
		f.failCheck(cairn.LoopLink, 2)
		advanceTime(policy.RetryDelay / 2)
		f.wantProposedCommands()
		f.wantWaitReason(l, "a", "it has moved too often")
		advanceTime(policy.RetryDelay/2 + interval)
		f.wantProposedCommands("promote a-1")
	})
}

func TestFailoverSkipsStandbyThatCannotServe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newServiceFixture(t, "auto")
		l := f.newLeader()
		defer f.startTerm(l)()
		f.failCheck(cairn.LoopServe, 2)
		f.failCheck(cairn.LoopLink, 3)
		if !slices.ContainsFunc(slices.Collect(f.View().Conditions()), func(c cairn.Condition) bool {
			return c.Health == cairn.HealthAtRisk && c.Message == "the standby in pool n2/p could not be served: broken"
		}) {
			t.Errorf("conditions = %v, want a warning about the standby", slices.Collect(f.View().Conditions()))
		}
		f.markNodeDown(1)
		advanceTime(time.Minute)
		f.wantProposedCommands()
		f.passCheck(cairn.LoopLink, 3)
		advanceTime(interval)
		f.wantShareActiveOnNode("a", 3)
	})
}

// A drain would move the share back to one end of the link, again and again.
func TestBrokenLinkMovesNoShareToDrainingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newServiceFixture(t, "auto")
		defer f.startTerm(f.newLeader())()
		f.mustApply(&fsm.DrainNode{Node: "n2", Draining: true}, &fsm.SetNetworkFault{Node: "n1", Peers: []cairn.NodeID{"n3"}})
		advanceTime(time.Minute)
		f.wantProposedCommands()
		f.mustApply(&fsm.DrainNode{Node: "n2"})
		advanceTime(policy.ConfirmTime + 2*interval)
		f.wantProposedCommands("promote a-2")
	})
}

// Clients may still reach a port that other nodes do not.
func TestBlockedPortCausesNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newServiceFixture(t, "auto")
		defer f.startTerm(f.newLeader())()
		f.mustApply(&fsm.SetServiceAddress{Share: "a"})
		f.failCheck(cairn.LoopPort, 1)
		advanceTime(time.Minute)
		f.wantProposedCommands()
		f.failCheck(cairn.LoopPort, 2, 3)
		if !slices.ContainsFunc(handover.FailoverStandbys(f.View(), f.View().Share("a")), handover.Standby.IsReady) {
			t.Error("no standby would take over as a last resort")
		}
	})
}
