package leader

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// promoted plays the nodes: the active one is sealed, the other one fetches the last sync point and is served.
func (f *fixture) promoted(share string, from, to int) {
	f.Helper()
	f.changeRoles(share, from, to)
	f.report(share, to, func(*cairn.ReplicaHave) {}) // its data is that of the sync point
	f.report(share, to, func(*cairn.ReplicaHave) {}) // and it is served
}

func (f *fixture) changeRoles(share string, from, to int) {
	f.Helper()
	const last = "sync-00000001-00000009-000000000001"
	f.report(share, from, func(h *cairn.ReplicaHave) { h.Sealed = last })
	f.report(share, to, func(h *cairn.ReplicaHave) { h.InSync, h.Synced = true, last })
	f.wantActive(share, to)
}

func TestOverduePromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.share("a", "manual", 1, 2)
		f.share("b", "manual", 1, 2)
		c := f.controller()
		stop := f.lead(c)
		f.must(&fsm.PromoteShare{Share: "a", Replica: "a-2", Task: "task-1"})
		f.must(&fsm.PromoteShare{Share: "b", Replica: "b-2", Task: "task-2"})
		after(promotionTimeout / 2)
		f.changeRoles("b", 1, 2)
		stop()
		// The next leader counts for itself: it may not know the time by which the task has started.
		defer f.lead(c)()
		after(promotionTimeout - time.Second)
		f.wantCommands()
		after(time.Second)
		f.wantCommands("cancel a") // and not b, which has a new active replica
		if want := f.View().Replica("a-1").Want; want.Sealed {
			t.Error("the active replica is still sealed")
		}
		// A new promotion has its own time.
		f.must(&fsm.PromoteShare{Share: "a", Replica: "a-2", Task: "task-3"})
		after(promotionTimeout - time.Second)
		f.wantCommands()
		f.promoted("a", 1, 2)
		after(promotionTimeout)
		f.wantCommands()
	})
}

// TestPatience: a cluster whose nodes wait for each other three times as long does that here, too. Whoever waits for the promotion is told what it has
// waited for.
func TestPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		for i := range 2 {
			f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.share("a", "manual", 1, 2)
		f.patience = 3
		c := f.controller()
		defer f.lead(c)()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantCommands("promote a-2")
		after(3*(promotionTimeout+grace) - time.Second)
		f.wantCommands()
		after(time.Second)
		f.wantCommands("cancel a")
		if task := f.View().Task("a"); task.State != cairn.TaskFailed || task.Fault.Message != "called off after 3m0s, so that clients can write again: node n1 has not stopped all writes; nothing was changed" {
			t.Errorf("task %+v", task)
		}
		after(3*promotionRest - time.Second)
		f.wantCommands()
		after(time.Second)
		f.wantCommands("promote a-2")
	})
}

func TestDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 20 {
			f.share(fmt.Sprintf("s%02d", i), "manual", 1, 2, 3)
		}
		f.share("other", "manual", 2, 4) // node 2 serves one already
		f.share("single", "manual", 1)
		f.share("late", "manual", 1, 4)
		f.report("late", 4, func(*cairn.ReplicaHave) {})
		f.share("stuck", "manual", 1, 4)
		f.must(&fsm.DrainNode{Node: "n4", Draining: true})
		c := f.controller()
		defer f.lead(c)()
		f.wantCommands()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		// To the node that serves the fewest, by turns.
		f.wantCommands("promote s00-3", "promote s01-2", "promote s02-3", "promote s03-2", "promote s04-3", "promote s05-2", "promote s06-3", "promote s07-2")
		f.wantReason(c, "s00", "")
		f.wantReason(c, "s08", "waits for its turn: 8 shares move at a time")
		f.wantReason(c, "single", "no other replica")
		f.wantReason(c, "late", "the replica on node n4 is out_of_sync")
		f.wantReason(c, "stuck", "node n4 is draining, too")
		f.promoted("s00", 1, 3)
		f.wantCommands("promote s08-3")
		f.must(&fsm.DrainNode{Node: "n1"})
		f.promoted("s01", 1, 2)
		after(interval)
		f.wantCommands()
		f.wantReason(c, "single", "")
	})
}

// TestEvacuate: what has no other copy is copied to another node, two at a time. The move does the rest; the leader only waits for it.
func TestEvacuate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		for _, name := range []string{"a", "b", "c"} {
			f.share(name, "manual", 1)
		}
		c := f.controller()
		defer f.lead(c)()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantCommands() // not every node knows how
		f.wantReason(c, "a", "it has no other replica")
		for i := range 2 {
			f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.wantCommands("move a-1 to n2/p", "move b-1 to n2/p")
		after(interval)
		f.wantCommands()
		f.wantReason(c, "a", "it moves to pool n2/p: copying")
		f.wantReason(c, "c", "waits for its turn: 2 shares are copied at a time")
		f.must(&fsm.StopTask{Share: "a", Task: f.View().Move("a").ID})
		f.must(&fsm.DrainNode{Node: "n2", Draining: true})
		after(interval)
		f.wantCommands()
		f.wantReason(c, "c", "no pool can take it")
	})
}

// TestRebuild: a copy is made anew when its node has been down for as long as the type says, however many leaders there were, and one share after the other.
func TestRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 4 {
			f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.must(&fsm.CreateType{Type: cairn.ShareType{Name: "healing", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, RebuildAfter: int64(time.Hour)}})
		f.share("a", "healing", 1, 2)
		f.share("b", "manual", 1, 2)
		f.share("c", "healing", 2, 1)
		c := f.controller()
		defer f.lead(c)()
		f.down(2)
		after(time.Hour - time.Second)
		f.wantCommands()
		after(2 * time.Second)
		f.wantCommands("move a-2 to n4/p") // c is served by nobody, and has nothing to be copied from
		after(time.Minute)
		f.wantCommands()
		f.wantReason(c, "a", "node n2, which has a replica, is down, and it moves to pool n4/p: copying")
	})
}

// TestRebuildOnce: the active copy's node is lost, with writes that no other copy has. They stay there, and its copy is made anew once.
func TestRebuildOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 4 {
			f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.must(&fsm.CreateType{Type: cairn.ShareType{
			Name: "healing", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, RebuildAfter: int64(time.Hour),
		}})
		f.share("a", "healing", 1, 2)
		defer f.lead(f.controller())()
		f.down(1)
		after(time.Minute)
		f.wantActive("a", 2)
		for range 2 {
			f.report("a", 2, func(*cairn.ReplicaHave) {})
		}
		after(time.Hour)
		move := f.View().Move("a")
		if !move.Running() || move.From != "a-1" {
			t.Fatalf("the lost copy is not made anew: %+v", move)
		}
		row := f.View().Replica(move.To)
		f.must(&fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size, InSync: true}})
		f.must(&fsm.AdvanceMove{Node: "n2", Share: "a", Move: move.ID, Promotion: "t"})
		after(time.Hour)
		if last := f.View().Move("a"); last.ID != move.ID || last.Running() || f.View().Replica("a-1").Want.Presence != cairn.Present {
			t.Errorf("after %+v came %+v", move, last)
		}
	})
}

// TestDrainRests after a promotion that was called off, then tries another replica first.
func TestDrainRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		f.share("a", "manual", 1, 2, 3)
		c := f.controller()
		defer f.lead(c)()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantCommands("promote a-2")
		after(promotionTimeout)
		f.wantCommands("cancel a")
		after(promotionRest - time.Second)
		f.wantCommands()
		f.wantReason(c, "a", "left alone for another 1s")
		after(time.Second)
		f.wantCommands("promote a-3")
	})
}

// TestDrainStopsWithoutDecision: a cluster that decides nothing is not asked twenty times.
func TestDrainStopsWithoutDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.share("a", "manual", 1, 2)
		f.share("b", "manual", 1, 2)
		f.before = func(fsm.Command) (bool, error) { return false, fmt.Errorf("disk: %w", cairn.ErrUnavailable) }
		c := f.controller()
		f.must(&fsm.DrainNode{Node: "n1", Draining: true})
		defer f.lead(c)()
		f.wantCommands("promote a-2")
		f.wantReason(c, "a", "the cluster did not decide: disk")
		f.set(func() { f.before = nil })
		after(interval)
		f.wantCommands("promote a-2", "promote b-2")
	})
}
