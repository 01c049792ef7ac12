package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
)

// startTakeover forces share "a" from n1 to n2, which has yet to revert to sync point 5. n1 is out
// of sync, and has a sync point that is an hour old.
func (f *fixture) startTakeover(kind string, seqOfOld uint64) {
	f.Helper()
	f.upgradeNodes()
	f.addShare("a", kind, 1, 2)
	f.setSyncPoint("a", 1, 1, seqOfOld, time.Hour)
	f.setSyncPoint("a", 2, 1, 5, time.Hour)
	base := f.states["a-2"].Newest
	f.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "a", Replica: "a-2", Epoch: 1, Snapshot: base, Keep: "kept", Forced: true}}})
}

func (f *fixture) failRevert(node int, code cairn.FaultCode) {
	f.Helper()
	f.reportReplica("a", node, func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: code, Message: "broken"} })
}

func TestTakeoverThatCannotFinish(t *testing.T) {
	dies, fails := func(f *fixture) { f.markNodeDown(2) }, func(f *fixture) { f.failRevert(2, cairn.FaultUnknown) }
	for name, test := range map[string]struct {
		kind     string
		seqOfOld uint64
		fault    func(*fixture)
		active   int
		reason   string
	}{
		"its node dies":            {"auto", 5, dies, 1, ""},
		"its pool fails":           {"auto", 6, fails, 1, ""},
		"max_rpo is no obstacle":   {"strict", 5, dies, 1, ""},
		"the old replica is older": {"auto", 4, dies, 2, "is out_of_sync"},
		"failover is manual":       {"manual", 5, fails, 2, "leaves failover to an operator"},
		"it may still be running":  {"auto", 5, func(f *fixture) { f.failRevert(2, cairn.FaultTimeout) }, 2, ""},
		"clients may have written": {"auto", 6, func(f *fixture) {
			f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
			dies(f)
		}, 2, "is out_of_sync"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 2)
				f.startTakeover(test.kind, test.seqOfOld)
				c := f.newController()
				defer f.startTerm(c)()
				test.fault(f)
				advanceTime(time.Minute)
				f.wantShareActiveOnNode("a", test.active)
				f.wantWaitReason(c, "a", test.reason)
			})
		})
	}
}

func TestEachReplicaTriesRevertOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.startTakeover("auto", 5)
		c := f.newController()
		defer f.startTerm(c)()
		f.failRevert(2, cairn.FaultUnknown)
		advanceTime(14 * time.Second)
		f.wantProposedCommands()
		advanceTime(5 * time.Second)
		f.wantProposedCommands("failover a-1 -0s")
		f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
		f.failRevert(1, cairn.FaultUnknown)
		advanceTime(time.Hour)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "has failed to revert too")
	})
}

// The leader's view may be outdated, so the state machine checks the data again.
func TestStateMachineRejectsUnsyncedStandbyWithOlderData(t *testing.T) {
	f := newFixture(t, 2)
	f.startTakeover("auto", 4)
	f.markNodeDown(2)
	older := replica.SyncPoint{Epoch: 1, Seq: 4, At: time.Now()}.ID()
	result, _ := f.applyCommand(fsm.Meta{At: 1, Actor: "cluster"}, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "a", Replica: "a-1", Epoch: 2, Snapshot: older, Keep: "k"}}})
	if len(result.Each) != 1 || result.Each[0] == nil {
		t.Errorf("result = %+v, want a rejection", result)
	}
}

func TestFailoverToFormerMirror(t *testing.T) {
	for name, test := range map[string]struct {
		members []cairn.ReplicaID // at the time of the retype
		maxRPO  time.Duration
		active  int
	}{
		"it was a member":        {members: []cairn.ReplicaID{"v-2", "v-3"}, active: 3},
		"the other one had left": {members: []cairn.ReplicaID{"v-2"}, active: 2},
		"both had left":          {active: 1},
		"max_rpo":                {members: []cairn.ReplicaID{"v-2", "v-3"}, maxRPO: 30 * time.Second, active: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newMirroredFixture(t, cairn.FailoverAuto, "1")
				f.setMirrors(test.members...)
				advanceTime(time.Second)
				f.mustApply(&fsm.CreateType{Type: cairn.ShareType{
					Name: "async", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, MaxRPO: int64(test.maxRPO),
				}})
				f.mustApply(&fsm.RetypeShare{Share: "v", Type: "async"})
				defer f.startTerm(f.newController())()
				advanceTime(time.Minute)
				f.markNodeDown(1)
				advanceTime(time.Minute)
				f.wantShareActiveOnNode("v", test.active)
			})
		})
	}
}
