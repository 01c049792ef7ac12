package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// newServerFixture returns three nodes, and the shares a and b in one share server on the first.
func newServerFixture(t *testing.T, kind string, nodes ...int) *fixture {
	f := newFixture(t, 3)
	f.mustApply(networktest.Setup(f.View())...)
	for _, share := range []string{"a", "b"} {
		f.mustApply(networktest.InNetwork(createShareCommand(share, kind, nodes...)))
		for i, node := range nodes {
			f.reportReplica(share, node, func(h *cairn.ReplicaHave) { h.InSync = i > 0 })
		}
	}
	return f
}

// TestDrainMovesWholeShareServer checks that a drain keeps the addresses of a server's shares, and
// prefers the node that has their standbys.
func TestDrainMovesWholeShareServer(t *testing.T) {
	for name, test := range map[string]struct {
		nodes []int
		want  string
	}{
		"without standbys": {[]int{1}, "move server to n2 with 2 copies"},
		"with standbys":    {[]int{1, 3}, "move server to n3 with 0 copies"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newServerFixture(t, "manual", test.nodes...)
				leader := f.newLeader()
				defer f.startTerm(leader)()
				f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
				advanceTime(5 * time.Second)
				f.wantProposedCommands(test.want)
				f.wantWaitReason(leader, "b", "it is moving with share server")
			})
		})
	}
}

// TestStrandedShareIsReunitedWithItsServer fails over only share a, which takes the server along.
func TestStrandedShareIsReunitedWithItsServer(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(*fixture)
		want    []string
	}{
		"by a promotion":           {func(f *fixture) { f.reportReplica("b", 2, func(h *cairn.ReplicaHave) { h.InSync = true }) }, []string{"promote b-2"}},
		"not before it is in sync": {func(f *fixture) { f.reportReplica("b", 2, func(*cairn.ReplicaHave) {}) }, nil},
		"by a move": {func(f *fixture) {
			f.mustApply(&fsm.RemoveReplica{Replica: "b-2"})
			f.reportReplica("b", 2, func(h *cairn.ReplicaHave) { h.Presence = cairn.Absent })
		}, []string{"move b-1 to n2/p"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newServerFixture(t, "auto", 1, 2)
				f.markNodeDown(1)
				f.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "a", Replica: "a-2", Epoch: 1, Snapshot: "point", Keep: "kept"}}},
					&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})
				test.prepare(f)
				defer f.startTerm(f.newLeader())()
				advanceTime(5 * time.Second)
				f.wantProposedCommands(test.want...)
			})
		})
	}
}

func TestShareServerIsHandedOverOnce(t *testing.T) {
	for name, test := range map[string]struct {
		withoutLink []int
		want        []string
	}{
		"its node has no link": {[]int{1}, []string{"promote a-2"}},
		"no node has a link":   {[]int{1, 2}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newServerFixture(t, "auto", 1, 2)
				defer f.startTerm(f.newLeader())()
				f.failCheck(cairn.LoopLink, test.withoutLink...)
				advanceTime(policy.ConfirmTime + 3*interval)
				f.wantProposedCommands(test.want...)
				if got := f.View().RunningPromotion("b"); (got != nil) != (test.want != nil) {
					t.Errorf("promotion of b = %v, want one only with that of a", got)
				}
			})
		})
	}
}

// retireStandbysOfServer retires n2, which has the standbys of three shares, until the first two are
// in sync on n3.
func retireStandbysOfServer(t *testing.T) (f *fixture, stop func()) {
	f = newServerFixture(t, "auto", 1, 2)
	f.mustApply(networktest.InNetwork(createShareCommand("c", "auto", 1, 2)))
	f.reportReplica("c", 1, func(*cairn.ReplicaHave) {})
	f.reportReplica("c", 2, func(h *cairn.ReplicaHave) { h.InSync = true })
	stop = f.startTerm(f.newLeader())
	f.mustApply(&fsm.Retire{Node: "n2"})
	advanceTime(3 * interval)
	f.wantProposedCommands("move a-2 to n3/p", "move b-2 to n3/p")
	for _, id := range []cairn.ShareID{"a", "b"} {
		f.reportReplicaRow(f.View().Replica(f.View().Move(id).To), func(h *cairn.ReplicaHave) { h.InSync = true })
	}
	return f, stop
}

func TestRetirementRetainsStandbysOfServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stop := retireStandbysOfServer(t)
		defer stop()
		for _, state := range []string{"has not started", "copies"} {
			if v := f.View(); v.CheckMoveCanAdvance(v.Move("a")) == nil {
				t.Errorf("share a leaves n2 while the move of c %s", state)
			}
			advanceTime(interval)
		}
		f.wantProposedCommands("move c-2 to n3/p")
		for _, id := range []cairn.ShareID{"c", "a", "b"} {
			f.finishMove(id)
		}
	})
}

func TestServerLeavesRetiringNodeAfterFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stop := retireStandbysOfServer(t)
		stop()
		f.markNodeDown(1)
		for _, name := range []string{"a", "b", "c"} {
			f.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{
				Share: cairn.ShareID(name), Replica: replicaID(name, 2), Epoch: 1, Snapshot: "point", Keep: cairn.SnapshotID("kept-" + name),
			}}})
			f.reportReplica(name, 2, func(*cairn.ReplicaHave) {})
			f.reportReplica(name, 2, func(*cairn.ReplicaHave) {})
		}
		f.finishMove("a")
		f.finishMove("b")
		defer f.startTerm(f.newLeader())()
		advanceTime(3 * interval)
		f.wantProposedCommands("move server to n3 with 1 copies")
	})
}
