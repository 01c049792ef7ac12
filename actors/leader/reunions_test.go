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

// applyAndWait lets the leader react, so that its commands do not outdate the test's next one.
func (f *fixture) applyAndWait(commands ...fsm.Command) {
	f.mustApply(commands...)
	synctest.Wait()
}

func (f *fixture) handOver(to cairn.ReplicaID) { f.applyAndWait(networktest.HandOver(f.View(), to)) }

func (f *fixture) settleMirrors(share cairn.ShareID, except ...cairn.NodeID) {
	synctest.Wait()
	networktest.SettleMirrors(f.View, f.applyAndWait, share, except...)
}

// expectReunion checks the leader's next proposals, and completes the promotions that they start.
func (f *fixture) expectReunion(want ...string) {
	f.Helper()
	advanceTime(2 * interval)
	f.wantProposedCommands(want...)
	for range 2 {
		for _, share := range []cairn.ShareID{"a", "b"} {
			if f.View().RunningPromotion(share) != nil {
				f.settleMirrors(share)
			}
		}
	}
	advanceTime(interval)
}

// TestServerFollowsMirroredShare starts with the shares a and b and their server on n1.
func TestServerFollowsMirroredShare(t *testing.T) {
	for name, test := range map[string]struct {
		run    func(*fixture)
		server cairn.NodeID
	}{
		"the old pool is full": {func(f *fixture) {
			f.handOver("a-2")
			f.settleMirrors("a", "n1")
			f.expectReunion("promote b-2")
		}, "n2"},
		"the old replica is in sync": {func(f *fixture) {
			f.handOver("a-3")
			f.settleMirrors("a")
			f.expectReunion("promote b-3")
		}, "n3"},
		"only a third node has both": {func(f *fixture) {
			f.settleMirrors("b", "n2")
			f.handOver("a-2")
			f.settleMirrors("a", "n1")
			f.expectReunion("promote a-3")
		}, "n3"},
		"each share fails on another node": {func(f *fixture) {
			f.handOver("a-2")
			f.settleMirrors("a")
			f.expectReunion("promote b-2")
			f.handOver("b-1")
			f.settleMirrors("b")
			f.expectReunion("promote a-3")
		}, "n3"},
		"a share fails on all nodes": {func(f *fixture) {
			f.handOver("a-2")
			f.settleMirrors("a")
			f.expectReunion("promote b-2")
			f.handOver("a-3")
			f.settleMirrors("a")
			f.expectReunion("promote b-3")
			f.handOver("a-1")
			f.settleMirrors("a")
			f.expectReunion()
			advanceTime(policy.RetryDelay)
			f.expectReunion("promote a-3")
			f.handOver("a-1")
			f.settleMirrors("a")
			advanceTime(policy.RetryDelay)
			f.expectReunion()
			advanceTime(policy.RetryDelay)
			f.expectReunion("promote a-3")
		}, "n3"},
		"the sibling works, and cannot follow": {func(f *fixture) {
			f.settleMirrors("b", "n2", "n3")
			f.handOver("a-2")
			f.settleMirrors("a", "n1")
			f.expectReunion()
			f.settleMirrors("a")
			f.expectReunion("promote a-1")
		}, "n1"},
		"the sibling is broken, and cannot follow": {func(f *fixture) {
			f.settleMirrors("b", "n2", "n3")
			f.reportReplica("b", 1, func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: cairn.FaultExport, Message: "cannot mount"} })
			advanceTime(time.Minute)
			f.handOver("a-2")
			f.settleMirrors("a", "n1")
			f.expectReunion("take server to a-2")
			f.settleMirrors("b")
			f.expectReunion("promote b-2")
		}, "n2"},
		"the sibling's promotion waits for the export": {func(f *fixture) {
			f.mustApply(&fsm.PromoteShare{Share: "a", Replica: "a-2", Task: "task"})
			f.settleMirrors("a")
			f.reportReplica("b", 1, func(h *cairn.ReplicaHave) { h.Sealed = "unexported" })
			advanceTime(2 * interval)
			f.handOver("a-3")
			f.settleMirrors("a", "n1")
			advanceTime(2 * interval)
			f.wantProposedCommands("take server to a-3")
			f.settleMirrors("b")
			f.expectReunion("promote b-3")
		}, "n3"},
		"the promotion is cancelled": {func(f *fixture) {
			f.handOver("a-2")
			f.settleMirrors("a", "n1")
			advanceTime(2 * interval)
			f.wantProposedCommands("promote b-2")
			f.mustApply(&fsm.StopTask{Share: "b", Task: f.View().Task("b").ID, Overdue: int64(time.Minute)})
			f.expectReunion("promote a-3")
		}, "n3"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.mustApply(networktest.Setup(f.View())...)
				for _, share := range []cairn.ShareID{"a", "b"} {
					networktest.AddMirroredShare(f.View, f.mustApply, share, cairn.ProtocolNFS, createShareCommand(string(share), "", 1, 2, 3).Replicas...)
				}
				defer f.startTerm(f.newLeader())()
				test.run(f)
				f.expectReunion()
				for _, id := range []cairn.ShareID{"a", "b"} {
					share := f.View().Share(id)
					if node := f.View().ShareServer(share.Server).Node; node != test.server || !share.Fault.Healthy() {
						t.Errorf("share %s has its server on %s and the fault %q; want %s and none", id, node, share.Fault.Message, test.server)
					}
				}
			})
		})
	}
}
