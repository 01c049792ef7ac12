package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func newCurrentFixture(t *testing.T, nodes int) *fixture {
	f := newFixture(t, nodes)
	for i := range nodes {
		f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
	}
	return f
}

func (f *fixture) obstruct(share string, node int, obstacle string) {
	f.set(func() { f.obstacles[copyOf(share, node)] = obstacle })
}

// A drain whose target cannot export rolls back, and does not try again at once.
func TestFailingTargetIsRolledBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newCurrentFixture(t, 2)
		f.share("a", "manual", 1, 2)
		c := f.controller()
		defer f.lead(c)()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantCommands("promote a-2")
		f.changeRoles("a", 1, 2)
		f.report("a", 2, func(*cairn.ReplicaHave) {})
		f.report("a", 2, func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: cairn.FaultExport, Message: "broken"} })
		after(promotionTimeout/4 + grace - time.Second)
		f.wantCommands()
		after(time.Second)
		f.wantCommands("cancel a")
		after(promotionTimeout - time.Second) // the rollback has its own time
		f.promoted("a", 2, 1)
		after(interval)
		f.wantCommands()
		f.wantReason(c, "a", "its last promotion was called off")
	})
}

func TestStandbyThatCannotTakeOverIsSkipped(t *testing.T) {
	for name, c := range map[string]struct {
		leave func(*fixture)
		want  string
	}{
		"failover": {func(f *fixture) { f.down(1) }, "failover a-3 -0s"},
		"drain":    {func(f *fixture) { f.must(&fsm.DrainNode{Node: "n1", Draining: true}) }, "promote a-3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newCurrentFixture(t, 3)
				f.share("a", "auto", 1, 2, 3)
				f.must(&fsm.MarkCorrupt{Node: "n2", Replica: "a-2", Epoch: 1, Finding: "it differs"})
				f.obstruct("a", 3, "needs space")
				controller := f.controller()
				defer f.lead(controller)()
				c.leave(f)
				f.wantCommands()
				f.wantReason(controller, "a", "the replica on node n2 is corrupt; the replica on node n3 needs space")
				f.obstruct("a", 3, "")
				after(interval)
				f.wantCommands(c.want)
			})
		})
	}
}
