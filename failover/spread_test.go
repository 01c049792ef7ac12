package failover

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

func (f *fixture) addGroup(name string, members ...cairn.ShareID) {
	f.Helper()
	f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: cairn.GroupID(name), Project: cairn.DefaultProject, Name: name}, Members: members})
}

// Node n1 serves the shares a to f, with equal standbys on n2 and n3, and fails.
func TestFailoverSpreadsShares(t *testing.T) {
	const shares = "abcdef"
	for name, test := range map[string]struct {
		prepare func(*fixture)
		want    string // the next node of each share
	}{
		"equal nodes take turns": {func(*fixture) {}, "232323"},
		"the less loaded node gets more": {func(f *fixture) {
			f.addShare("x", "auto", 2, 3)
			f.addShare("y", "auto", 2, 3)
		}, "332323"},
		"newer data comes before the load": {func(f *fixture) {
			for _, share := range shares {
				f.setSyncPoint(string(share), 3, 1, 2, 0)
			}
		}, "333333"},
		"a defect comes before the load": {func(f *fixture) { f.mustApply(&fsm.DrainNode{Node: "n2", Draining: true}) }, "333333"},
		"shares with a choice make up for the others": {func(f *fixture) {
			f.setSyncPoint("d", 2, 1, 2, 0)
			f.setSyncPoint("e", 2, 1, 2, 0)
			f.reportReplica("f", 3, func(*cairn.ReplicaHave) {})
		}, "333222"},
		"a group stays together": {func(f *fixture) { f.addGroup("g", "d", "e", "f") }, "333222"},
		"groups are spread": {func(f *fixture) {
			f.addGroup("g", "a", "b", "f")
			f.addGroup("h", "c", "d", "e")
		}, "223332"},
		"a group follows the member without a choice": {func(f *fixture) {
			f.addGroup("g", "a", "b", "c")
			f.setSyncPoint("c", 3, 1, 2, 0)
		}, "333222"},
		"a group joins its surviving member": {func(f *fixture) {
			f.addShare("x", "auto", 3, 2)
			f.addGroup("g", "a", "b", "x")
		}, "332222"},
		"newer data comes before the group": {func(f *fixture) {
			f.addGroup("g", "a", "b")
			f.setSyncPoint("a", 2, 1, 2, 0)
			f.setSyncPoint("b", 3, 1, 2, 0)
		}, "232323"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				for _, share := range shares {
					f.addShare(string(share), "auto", 1, 2, 3)
				}
				test.prepare(f)
				defer f.startTerm(f.newController())()
				f.markNodeDown(1)
				synctest.Wait() // No time passes.
				var got strings.Builder
				for _, share := range shares {
					got.WriteString(strings.TrimPrefix(string(f.View().Share(cairn.ShareID(share)).Active), string(share)+"-"))
				}
				if got.String() != test.want {
					t.Errorf("the shares went to the nodes %s, want %s", &got, test.want)
				}
			})
		})
	}
}

func TestShareServerFailsOverToLessLoadedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		apply := func(commands ...fsm.Command) {
			for _, c := range commands {
				f.mustApply(c)
			}
		}
		f.addShare("x", "auto", 2, 3)
		apply(networktest.Setup(f.View())...)
		for _, share := range []cairn.ShareID{"a", "b", "c"} {
			networktest.AddMirroredShare(f.View, apply, share, cairn.ProtocolNFS, createShareCommand(string(share), "", 1, 2, 3).Replicas...)
		}
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		advanceTime(time.Second)
		for _, share := range []string{"a", "b", "c"} {
			f.wantShareActiveOnNode(share, 3)
		}
	})
}

// TestFailoverOfManySharesIsEven also logs the time of the decision.
func TestFailoverOfManySharesIsEven(t *testing.T) {
	const shares = 1000
	f := newFixture(t, 3)
	for i := 1; i <= 3; i++ {
		row := *f.View().Node(nodeID(i))
		row.CommandVersion = fsm.CurrentVersion
		f.mustApply(&fsm.RegisterNode{Node: row})
	}
	for i := range shares {
		f.addShare(fmt.Sprint("s", i), "auto", 1, 2, 3)
	}
	f.markNodeDown(1)
	var outages []policy.Outage
	for _, s := range sharesNeedingFailover(f.View()) {
		for i := range s.standbys {
			s.standbys[i].SyncPoint, s.standbys[i].AsOf = "sync", time.Now()
		}
		outages = append(outages, policy.Outage{Share: s.share, Standbys: s.standbys})
	}
	start := time.Now()
	choices := policy.Roles{View: f.View(), Now: start}.FailOver(outages)
	t.Logf("%d shares were decided in %s", shares, time.Since(start))
	taken := make(map[cairn.NodeID]int)
	for _, c := range choices {
		taken[c.To.Node.ID]++
	}
	if taken["n2"] != shares/2 || taken["n3"] != shares/2 {
		t.Errorf("the nodes took %v, want %d each", taken, shares/2)
	}
}
