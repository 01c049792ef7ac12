package leader

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/fsm"
)

// runActors runs the share and group actors of a node until the test ends.
func (f *fixture) runActors(node int) {
	runtime, id := actors.New(actors.Config{}), nodeID(node)
	runtime.Handle(cairn.KindShare, &share.Actor{Node: id, Viewer: f, Applier: f, Now: time.Now, NewID: newID})
	runtime.Handle(cairn.KindGroup, &group.Actor{Node: id, Viewer: f, Applier: f, Now: time.Now, NewID: newID})
	go (&wake.Dispatcher{Node: id, Machine: f.machine, Sources: []wake.Source{share.KeysToWake, group.KeysToWake}, Wake: runtime.Wake}).Run(f.Context())
	f.Cleanup(func() {
		if err := runtime.Close(context.Background()); err != nil {
			f.Error(err)
		}
	})
}

// addRecycledShares creates shares on a node and deletes them into the recycle bin, with a
// retention of one minute.
func (f *fixture) addRecycledShares(node int, names ...string) {
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1m"}}})
	for _, name := range names {
		f.addShare(name, "brief", node)
		f.mustApply(&fsm.DeleteShare{ID: cairn.ShareID(name), Recycle: true})
	}
}

// TestFullRecycleBinDoesNotDelayFailover expires 5,000 shares and fails a node during the purge.
// Each proposal takes 10 ms, so the purge takes 50 s.
func TestFullRecycleBinDoesNotDelayFailover(t *testing.T) {
	const commit = 10 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		// The fixture's nodes are too old to purge shares themselves, so the leader purges all of
		// them.
		f := newFixture(t, 3)
		names := make([]string, 5000)
		for i := range names {
			names[i] = fmt.Sprint("old", i)
		}
		f.addRecycledShares(3, names...)
		f.addShare("a", "auto", 1, 2)
		f.addShare("b", "manual", 2, 3)
		f.beforeApply = func(fsm.Command) (bool, error) { <-time.After(commit); return true, nil }
		defer f.startTerm(f.newLeader())()
		advanceTime(20 * time.Second)
		f.mustApply(&fsm.PromoteShare{Share: "b", Replica: "b-3", Task: "t"})
		advanceTime(55 * time.Second)
		inBin := func() int { return len(slices.Collect(f.View().InBin(""))) }
		if n := inBin(); n == len(names) || n < len(names)/2 {
			t.Fatalf("%d shares are in the bin, want the purge to have just started", n)
		}
		f.markNodeDown(1)
		advanceTime(commit)
		f.wantShareActiveOnNode("a", 2)
		advanceTime(5*time.Second + 2*interval)
		if f.View().Task("b").Running() || inBin() == 0 {
			t.Errorf("task %+v with %d shares in the bin, want it cancelled during the purge", f.View().Task("b"), inBin())
		}
		advanceTime(2 * time.Minute)
		if n := inBin(); n > 0 {
			t.Errorf("%d shares are still in the bin", n)
		}
	})
}

func TestExpiredShareIsPurgedByActorOrLeader(t *testing.T) {
	for name, c := range map[string]struct {
		fixture func(*testing.T, int) *fixture
		node    func(*fixture)
		delay   time.Duration // Expected time from the share's expiry to the purge.
		want    string
	}{
		"the share's actor":        {newUpgradedFixture, func(f *fixture) { f.runActors(2) }, 0, "purge a n2"},
		"the share's node is down": {newUpgradedFixture, func(f *fixture) { f.markNodeDown(2) }, 0, "purge a"},
		"the share's node hangs":   {newUpgradedFixture, func(*fixture) {}, time.Minute, "purge a"},
		"during an upgrade":        {newFixture, func(f *fixture) { f.runActors(2) }, 0, "purge a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := c.fixture(t, 2)
				f.addRecycledShares(2, "a")
				c.node(f)
				defer f.startTerm(f.newLeader())()
				advanceTime(time.Minute + c.delay - time.Second)
				f.wantProposedCommands()
				advanceTime(scanInterval + time.Second)
				f.wantProposedCommands(c.want)
				advanceTime(time.Hour)
				f.wantProposedCommands()
			})
		})
	}
}

func TestActorOrLeaderCancelsOverduePromotion(t *testing.T) {
	single := func(f *fixture) { f.mustApply(&fsm.PromoteShare{Share: "b", Replica: "b-3", Task: "t2"}) }
	both := func(f *fixture) {
		f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"a", "b"}},
			&fsm.PromoteGroup{Group: "g", Members: []fsm.MemberPromotion{{Share: "a", Replica: "a-3", Task: "t1"}, {Share: "b", Replica: "b-3", Task: "t2"}}})
	}
	for name, c := range map[string]struct {
		fixture func(*testing.T, int) *fixture
		promote func(*fixture)
		actors  []int // Nodes that run actors. The other nodes hang.
		delay   time.Duration
		want    string
	}{
		"the share's actor":      {newUpgradedFixture, single, []int{1, 2}, 0, "cancel b n2"},
		"the share's node hangs": {newUpgradedFixture, single, []int{1}, deputyGrace, "cancel b"},
		"during an upgrade":      {newFixture, single, []int{1, 2}, 0, "cancel b"},
		"the group's actor":      {newUpgradedFixture, both, []int{1, 2}, 0, "cancel a n1"},
		"the group's node hangs": {newUpgradedFixture, both, []int{2}, deputyGrace, "cancel a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := c.fixture(t, 3)
				f.addShare("a", "manual", 1, 3)
				f.addShare("b", "manual", 2, 3)
				for _, node := range c.actors {
					f.runActors(node)
				}
				defer f.startTerm(f.newLeader())()
				c.promote(f)
				advanceTime(promotionTimeout + c.delay - time.Second)
				f.wantProposedCommands()
				advanceTime(3 * time.Second)
				f.wantProposedCommands(c.want)
				if f.View().Task("a").Running() || f.View().Task("b").Running() {
					t.Error("a promotion still runs")
				}
				advanceTime(time.Hour)
				f.wantProposedCommands()
			})
		})
	}
}
