package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// newUpgradedFixture is like newFixture, but all nodes have the current command version.
func newUpgradedFixture(t *testing.T, nodes int) *fixture {
	f := newFixture(t, nodes)
	for i := range nodes {
		f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
	}
	return f
}

func (f *fixture) setTakeoverObstacle(share string, node int, obstacle string) {
	f.withLock(func() { f.obstacles[replicaID(share, node)] = obstacle })
}

// TestPromotionRollsBackIfTargetCannotExport checks that a drain's promotion rolls back if the
// target cannot export the share, and is not retried immediately.
func TestPromotionRollsBackIfTargetCannotExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 2)
		f.addShare("a", "manual", 1, 2)
		c := f.newLeader()
		defer f.startTerm(c)()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantProposedCommands("promote a-2")
		f.swapRoles("a", 1, 2)
		f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
		f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: cairn.FaultExport, Message: "broken"} })
		advanceTime(promotionTimeout/4 + deputyGrace - time.Second)
		f.wantProposedCommands()
		advanceTime(time.Second)
		f.wantProposedCommands("cancel a")
		// Rolling back the promotion restarts the timeout, so nothing expires during this wait.
		advanceTime(promotionTimeout - time.Second)
		f.completePromotion("a", 2, 1)
		advanceTime(interval)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "its last promotion was cancelled")
	})
}

func TestStandbyThatCannotTakeOverIsSkipped(t *testing.T) {
	for name, c := range map[string]struct {
		leave func(*fixture)
		want  string
	}{
		"failover": {func(f *fixture) { f.markNodeDown(1) }, "failover a-3 -0s"},
		"drain":    {func(f *fixture) { f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true}) }, "promote a-3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newUpgradedFixture(t, 3)
				f.addShare("a", "auto", 1, 2, 3)
				f.mustApply(&fsm.MarkCorrupt{Node: "n2", Replica: "a-2", Epoch: 1, Finding: "it differs"})
				f.setTakeoverObstacle("a", 3, "needs space")
				controller := f.newLeader()
				defer f.startTerm(controller)()
				c.leave(f)
				f.wantProposedCommands()
				f.wantWaitReason(controller, "a", "the replica on node n2 is corrupt; the replica on node n3 needs space")
				f.setTakeoverObstacle("a", 3, "")
				advanceTime(interval)
				f.wantProposedCommands(c.want)
			})
		})
	}
}
