package failover

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// newMirroredFixture returns a fixture with the attached synchronous volume v, whose primary is on
// n1 and whose mirrors on n2 and n3 are members.
func newMirroredFixture(t *testing.T, policy cairn.FailoverPolicy, minCopies string) *fixture {
	f := newFixture(t, 3)
	for node := range f.View().Nodes() {
		row, pool := *node, newPool(node.ID)
		row.CommandVersion, pool.Protocols = fsm.CurrentVersion, []cairn.Protocol{cairn.ProtocolNBD}
		f.mustApply(&fsm.RegisterNode{Node: row})
		f.mustApply(&fsm.RegisterPools{Node: node.ID, Pools: []cairn.Pool{pool}})
	}
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "sync", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Failover: policy, Specs: map[string]string{cairn.SpecMinCopies: minCopies},
	}})
	c := createShareCommand("v", "sync", 1, 2, 3)
	c.Share.Format, c.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
	f.mustApply(c)
	f.reportReplica("v", 2, func(*cairn.ReplicaHave) {})
	f.reportReplica("v", 3, func(*cairn.ReplicaHave) {})
	f.setMirrors("v-2", "v-3")
	f.reportReplica("v", 1, func(*cairn.ReplicaHave) {})
	f.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: "host", Share: "v", Kind: cairn.AccessHost, Who: "web1", Level: cairn.AccessRW, Secret: cairn.Secret{Salt: []byte{1}, Hash: fakeHash()},
	}})
	return f
}

func (f *fixture) setMirrors(members ...cairn.ReplicaID) {
	f.Helper()
	f.mustApply(&fsm.ChangeMirrors{Node: "n1", Replica: "v-1", Version: f.View().MirrorSet("v").Version, Mirrors: members})
}

// wantLoss checks whether the volume has announced a loss and detached its host.
func (f *fixture) wantLoss(want bool) {
	f.Helper()
	set, rule := f.View().MirrorSet("v"), f.View().Rule("host")
	if (set.Losses > 0) != want || set.NeedsRescan != want || rule.State.Denied() != want {
		f.Errorf("set %+v and attachment %s; want a loss: %t", set, rule.State, want)
	}
}

func TestSynchronousVolumeFailsOverToCompleteMirror(t *testing.T) {
	fail := func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: cairn.FaultUnknown, Message: "cannot open it"} }
	for _, test := range []struct {
		name      string
		policy    cairn.FailoverPolicy
		minCopies string
		prepare   func(f *fixture)
		active    int
		reason    string
	}{
		{"member", cairn.FailoverAuto, "2", func(f *fixture) { f.setMirrors("v-3") }, 3, ""},
		{"member before an eligible replica", cairn.FailoverAuto, "3", func(f *fixture) { f.setMirrors("v-3") }, 3, ""},
		{"eligible replica", cairn.FailoverAuto, "2", func(f *fixture) { f.setMirrors("v-3"); f.setMirrors() }, 3, ""},
		{"eligible replica without a fault", cairn.FailoverAuto, "2", func(f *fixture) { f.setMirrors(); f.reportReplica("v", 2, fail) }, 3, ""},
		{"eligible replica is down", cairn.FailoverAuto, "2", func(f *fixture) { f.setMirrors("v-3"); f.markNodeDown(3) }, 1, "node n2 is out_of_sync; node n3 is down"},
		{"primary has served alone", cairn.FailoverAuto, "1", func(f *fixture) { f.setMirrors() }, 1, "no replica can take over"},
		{"manual policy", cairn.FailoverManual, "2", func(*fixture) {}, 1, "leaves failover to an operator"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newMirroredFixture(t, test.policy, test.minCopies)
				test.prepare(f)
				c := f.newController()
				defer f.startTerm(c)()
				f.markNodeDown(1)
				if test.reason == "" {
					f.wantProposedCommands("failover v-3 -0s")
				} else {
					f.wantProposedCommands()
				}
				f.wantShareActiveOnNode("v", test.active)
				f.wantWaitReason(c, "v", test.reason)
				f.wantLoss(false)
				if len(f.queries) > 0 {
					t.Errorf("queries %q delay the failover", f.queries)
				}
			})
		})
	}
}

func TestSynchronousVolumeWaitsForEligibleReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newMirroredFixture(t, cairn.FailoverAuto, "2")
		f.markNodeDown(2)
		f.markNodeDown(3)
		f.markNodeDown(1)
		defer f.startTerm(f.newController())()
		f.markNodeUp(2)
		advanceTime(roundInterval)
		f.wantProposedCommands()
		f.markNodeUp(3)
		advanceTime(roundInterval)
		f.wantProposedCommands("failover v-3 -0s")
		f.wantShareActiveOnNode("v", 3)
		f.wantLoss(false)
	})
}

func TestForcedFailoverOfSynchronousVolume(t *testing.T) {
	for _, test := range []struct {
		name    string
		members []cairn.ReplicaID // since a minute
		to      cairn.ReplicaID
		text    string // part of the error, if any
		active  int
		window  time.Duration
	}{
		{"any member", []cairn.ReplicaID{"v-3"}, "", "", 3, 0},
		{"named member", []cairn.ReplicaID{"v-2", "v-3"}, "v-3", "", 3, 0},
		{"named replica that lags", []cairn.ReplicaID{"v-3"}, "v-2", "", 2, time.Minute},
		{"no member and no name", nil, "", "name one to continue", 1, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newMirroredFixture(t, cairn.FailoverManual, "1")
				f.setMirrors(test.members...)
				advanceTime(time.Minute)
				window, err := f.newController().Force(t.Context(), fsm.Meta{Actor: "user/admin"}, "v", test.to)
				if (err == nil) != (test.text == "") || err != nil && (!errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), test.text)) {
					t.Errorf("error %v, want %q", err, test.text)
				}
				if window != test.window {
					t.Errorf("window %s, want %s", window, test.window)
				}
				f.wantShareActiveOnNode("v", test.active)
				f.wantLoss(test.window > 0)
				if want := []string{"n1 withheld, commands 0", "n1 released at true, commands 1"}; err == nil && !slices.Equal(f.leaseEvents, want) {
					t.Errorf("lease events = %q, want %q", f.leaseEvents, want)
				}
			})
		})
	}
}

// TestForcedFailoverToFormerMirror ejects v-2 before a retype to asynchronous replication.
func TestForcedFailoverToFormerMirror(t *testing.T) {
	for _, test := range []struct {
		name         string
		to           cairn.ReplicaID
		hasDiscarded bool
		active       int
	}{
		{"member", "v-3", false, 3},
		{"ejected mirror", "v-2", false, 2},
		{"none is named", "", false, 1},
		{"data is discarded", "v-3", true, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newMirroredFixture(t, cairn.FailoverAuto, "2")
				f.setMirrors("v-3")
				time.Sleep(time.Minute)
				f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "async", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR}})
				f.mustApply(&fsm.RetypeShare{Share: "v", Type: "async"})
				if test.hasDiscarded {
					f.reportReplica("v", 3, func(h *cairn.ReplicaHave) { h.Presence = cairn.Absent })
				}
				if _, err := f.newController().Force(t.Context(), fsm.Meta{}, "v", test.to); errors.Is(err, cairn.ErrPrecondition) != (test.active == 1) {
					t.Errorf("got the error %v", err)
				}
				f.wantShareActiveOnNode("v", test.active)
				if want := f.View().Replica("v-3").Want; test.active == 2 && (want.Discard || want.Keep.Snapshot == "") {
					t.Errorf("the newer mirror does not preserve its data: %+v", want)
				}
			})
		})
	}
}

// Hosts can reach an NBD volume through any node, so a missing link does not prevent its failover.
func TestMirrorWithoutLinkIsLastResort(t *testing.T) {
	for want, withoutLink := range map[int][]cairn.NodeID{3: {"n2"}, 2: {"n2", "n3"}} {
		synctest.Test(t, func(t *testing.T) {
			f := newMirroredFixture(t, cairn.FailoverAuto, "1")
			f.mustApply(&fsm.SetServiceAddress{Share: "v", Address: "10.0.0.9/24"})
			link := f.View().ServiceChecks(f.View().Share("v"))[1] // after the server
			for _, node := range withoutLink {
				f.mustApply(&fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{{Node: node, ID: link, Owner: string(node), Message: "no link"}}})
			}
			defer f.startTerm(f.newController())()
			f.markNodeDown(1)
			synctest.Wait()
			f.wantShareActiveOnNode("v", want)
		})
	}
}
