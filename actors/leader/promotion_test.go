package leader

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// completePromotion sends the node reports that complete a promotion. The active replica becomes
// read-only, and the target receives the final sync point and is exported.
func (f *fixture) completePromotion(share string, from, to int) {
	f.Helper()
	f.swapRoles(share, from, to)
	// Report that the target's data matches the final sync point.
	f.reportReplica(share, to, func(*cairn.ReplicaHave) {})
	f.reportReplica(share, to, func(*cairn.ReplicaHave) {}) // Report that the target is exported.
}

func (f *fixture) swapRoles(share string, from, to int) {
	f.Helper()
	const last = "sync-00000001-00000009-000000000001"
	f.reportReplica(share, from, func(h *cairn.ReplicaHave) { h.Sealed = last })
	f.reportReplica(share, to, func(h *cairn.ReplicaHave) { h.InSync, h.Synced = true, last })
	f.wantShareActiveOnNode(share, to)
}

func TestOverduePromotionIsCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "manual", 1, 2)
		f.addShare("b", "manual", 1, 2)
		c := f.newLeader()
		stop := f.startTerm(c)
		f.mustApply(&fsm.PromoteShare{Share: "a", Replica: "a-2", Task: "task-1"})
		f.mustApply(&fsm.PromoteShare{Share: "b", Replica: "b-2", Task: "task-2"})
		advanceTime(promotionTimeout / 2)
		f.swapRoles("b", 1, 2)
		stop()
		// The next leader restarts the timeout, because it cannot trust the clock that recorded the
		// task's start.
		defer f.startTerm(c)()
		advanceTime(promotionTimeout - time.Second)
		f.wantProposedCommands()
		advanceTime(time.Second)
		f.wantProposedCommands("cancel a") // Share b is not cancelled, because its roles have already changed.
		if want := f.View().Replica("a-1").Want; want.Sealed {
			t.Error("the active replica is still sealed")
		}
		// A new promotion gets a new timeout.
		f.mustApply(&fsm.PromoteShare{Share: "a", Replica: "a-2", Task: "task-3"})
		advanceTime(promotionTimeout - time.Second)
		f.wantProposedCommands()
		f.completePromotion("a", 1, 2)
		advanceTime(promotionTimeout)
		f.wantProposedCommands()
	})
}

// TestTimeoutScaleExtendsPromotionTimeout checks that a timeout scale of 3 triples the promotion
// timeout and the cooldown, and that the task's fault names the step that was overdue.
func TestTimeoutScaleExtendsPromotionTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		for i := range 2 {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.addShare("a", "manual", 1, 2)
		f.timeoutScale = 3
		c := f.newLeader()
		defer f.startTerm(c)()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantProposedCommands("promote a-2")
		advanceTime(3*(promotionTimeout+deputyGrace) - time.Second)
		f.wantProposedCommands()
		advanceTime(time.Second)
		f.wantProposedCommands("cancel a")
		if task := f.View().Task("a"); task.State != cairn.TaskFailed || task.Fault.Message != "called off after 3m0s, so that clients can write again: node n1 has not stopped all writes; nothing was changed" {
			t.Errorf("task %+v", task)
		}
		advanceTime(3*promotionCooldown - time.Second)
		f.wantProposedCommands()
		advanceTime(time.Second)
		f.wantProposedCommands("promote a-2")
	})
}

func TestDrainLimitsConcurrentPromotions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 20 {
			f.addShare(fmt.Sprintf("s%02d", i), "manual", 1, 2, 3)
		}
		f.addShare("other", "manual", 2, 4) // Node 2 already serves one share.
		f.addShare("single", "manual", 1)
		f.addShare("late", "manual", 1, 4)
		f.reportReplica("late", 4, func(*cairn.ReplicaHave) {})
		f.addShare("stuck", "manual", 1, 4)
		f.mustApply(&fsm.DrainNode{Node: "n4", Draining: true})
		c := f.newLeader()
		defer f.startTerm(c)()
		f.wantProposedCommands()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		// Each share goes to the node that serves the fewest shares, so the targets alternate.
		f.wantProposedCommands("promote s00-3", "promote s01-2", "promote s02-3", "promote s03-2", "promote s04-3", "promote s05-2", "promote s06-3", "promote s07-2")
		f.wantWaitReason(c, "s00", "")
		f.wantWaitReason(c, "s08", "waiting for a free slot: at most 8 promotions run at a time")
		f.wantWaitReason(c, "single", "no other replica")
		f.wantWaitReason(c, "late", "the replica on node n4 is out_of_sync")
		f.wantWaitReason(c, "stuck", "node n4 is also draining")
		f.completePromotion("s00", 1, 3)
		f.wantProposedCommands("promote s08-3")
		f.mustApply(&fsm.DrainNode{Node: "n1"})
		f.completePromotion("s01", 1, 2)
		advanceTime(interval)
		f.wantProposedCommands()
		f.wantWaitReason(c, "single", "")
	})
}

// TestDrainMovesSharesWithoutStandby checks that a drain moves shares that have no standby to
// another node, two at a time. The leader only starts each move and waits for it.
func TestDrainMovesSharesWithoutStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		for _, name := range []string{"a", "b", "c"} {
			f.addShare(name, "manual", 1)
		}
		c := f.newLeader()
		defer f.startTerm(c)()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantProposedCommands() // Not every node supports moves yet.
		f.wantWaitReason(c, "a", "it has no other replica")
		for i := range 2 {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.wantProposedCommands("move a-1 to n2/p", "move b-1 to n2/p")
		advanceTime(interval)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "it is moving to pool n2/p: copying")
		f.wantWaitReason(c, "c", "waiting for a free slot: at most 2 shares and volumes are copied at a time")
		// Drain first: the free slot wakes the leader, which could still choose n2.
		f.mustApply(&fsm.DrainNode{Node: "n2", Draining: true})
		f.mustApply(&fsm.StopTask{Share: "a", Task: f.View().Move("a").ID})
		advanceTime(interval)
		f.wantProposedCommands()
		f.wantWaitReason(c, "c", "no pool can take it")
	})
}

func TestDrainRetriesRejectedMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, 2)
		f.addShare("a", "manual", 1)
		c := f.newLeader()
		defer f.startTerm(c)()
		f.mustApply(&fsm.FreezePool{Pool: "n2/p", Frozen: true}, &fsm.DrainNode{Node: "n1", Draining: true})
		advanceTime(2 * interval)
		f.wantProposedCommands("move a-1 to n2/p")
		f.wantWaitReason(c, "a", "rejected")
		f.mustApply(&fsm.FreezePool{Pool: "n2/p"}) // The rows of the share do not change.
		advanceTime(retryInterval)
		f.wantWaitReason(c, "a", "it is moving")
	})
}

// TestRebuildReplacesStandbyOnDownNode checks that a standby is rebuilt on another node after its
// node has been down for the type's RebuildAfter.
func TestRebuildReplacesStandbyOnDownNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 4 {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "healing", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, RebuildAfter: int64(time.Hour)}})
		f.addShare("a", "healing", 1, 2)
		f.addShare("b", "manual", 1, 2)
		f.addShare("c", "healing", 2, 1)
		c := f.newLeader()
		defer f.startTerm(c)()
		f.markNodeDown(2)
		advanceTime(time.Hour - time.Second)
		f.wantProposedCommands()
		advanceTime(2 * time.Second)
		// Only share a is rebuilt. Share c has no available active replica to copy from.
		f.wantProposedCommands("move a-2 to n3/p")
		advanceTime(time.Minute)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "node n2, which has a replica, is down, and it is moving to pool n3/p: copying")
	})
}

// TestFormerActiveReplicaIsRebuiltOnce loses the active replica's node, which may have writes that
// no other replica has. That replica must be retained, and must be rebuilt only once.
func TestFormerActiveReplicaIsRebuiltOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		for i := range 4 {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{
			Name: "healing", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, RebuildAfter: int64(time.Hour),
		}})
		f.addShare("a", "healing", 1, 2)
		defer f.startTerm(f.newLeader())()
		f.markNodeDown(1)
		advanceTime(time.Minute)
		f.wantShareActiveOnNode("a", 2)
		for range 2 {
			f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
		}
		advanceTime(time.Hour)
		move := f.View().Move("a")
		if !move.Running() || move.From != "a-1" {
			t.Fatalf("the lost replica is not being rebuilt: %+v", move)
		}
		row := f.View().Replica(move.To)
		f.mustApply(&fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size, InSync: true}})
		f.mustApply(&fsm.AdvanceMove{Node: "n2", Share: "a", Move: move.ID, Promotion: "t"})
		advanceTime(time.Hour)
		if last := f.View().Move("a"); last.ID != move.ID || last.Running() || f.View().Replica("a-1").Want.Presence != cairn.Present {
			t.Errorf("move %+v was followed by %+v", move, last)
		}
	})
}

// TestDrainCoolsDownAfterCancelledPromotion checks that a drain waits after a cancelled promotion,
// and then tries a different standby first.
func TestDrainCoolsDownAfterCancelledPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		f.addShare("a", "manual", 1, 2, 3)
		c := f.newLeader()
		defer f.startTerm(c)()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		f.wantProposedCommands("promote a-2")
		advanceTime(promotionTimeout)
		f.wantProposedCommands("cancel a")
		advanceTime(promotionCooldown - time.Second)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "the next attempt is in 1s")
		advanceTime(time.Second)
		f.wantProposedCommands("promote a-3")
	})
}

// TestDrainStopsRoundAfterFailedProposal checks that the limiter proposes nothing more in a round
// once a proposal has failed.
func TestDrainStopsRoundAfterFailedProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "manual", 1, 2)
		f.addShare("b", "manual", 1, 2)
		f.beforeApply = func(fsm.Command) (bool, error) { return false, fmt.Errorf("disk: %w", cairn.ErrUnavailable) }
		c := f.newLeader()
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		defer f.startTerm(c)()
		f.wantProposedCommands("promote a-2")
		f.wantWaitReason(c, "a", "the proposal was not confirmed: disk")
		f.withLock(func() { f.beforeApply = nil })
		advanceTime(interval)
		f.wantProposedCommands("promote a-2", "promote b-2")
	})
}
