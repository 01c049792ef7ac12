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
	go (&wake.Dispatcher{Node: id, Machine: f.machine, Sources: []wake.Source{share.Woken, group.Woken}, Wake: runtime.Wake}).Run(f.Context())
	f.Cleanup(func() {
		if err := runtime.Close(context.Background()); err != nil {
			f.Error(err)
		}
	})
}

// recycle deletes shares on a node into the recycle bin, where they stay for a minute.
func (f *fixture) recycle(node int, names ...string) {
	f.must(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1m"}}})
	for _, name := range names {
		f.share(name, "brief", node)
		f.must(&fsm.DeleteShare{ID: cairn.ShareID(name), Recycle: true})
	}
}

// 5,000 shares expire while a node dies. Each proposal takes 10 ms, so purging them takes 50 s.
func TestFullBinDelaysNoFailover(t *testing.T) {
	const commit = 10 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3) // of an old version, so the leader purges all of them
		names := make([]string, 5000)
		for i := range names {
			names[i] = fmt.Sprint("old", i)
		}
		f.recycle(3, names...)
		f.share("a", "auto", 1, 2)
		f.share("b", "manual", 2, 3)
		f.before = func(fsm.Command) (bool, error) { <-time.After(commit); return true, nil }
		defer f.lead(f.controller())()
		after(20 * time.Second)
		f.must(&fsm.PromoteShare{Share: "b", Replica: "b-3", Task: "t"})
		after(55 * time.Second)
		inBin := func() int { return len(slices.Collect(f.View().InBin(""))) }
		if n := inBin(); n == len(names) || n < len(names)/2 {
			t.Fatalf("%d shares are in the bin, want the purge to have just started", n)
		}
		f.down(1)
		after(commit)
		f.wantActive("a", 2)
		after(5*time.Second + 2*interval)
		if f.View().Task("b").Running() || inBin() == 0 {
			t.Errorf("task %+v with %d shares in the bin, want it cancelled during the purge", f.View().Task("b"), inBin())
		}
		after(2 * time.Minute)
		if n := inBin(); n > 0 {
			t.Errorf("%d shares are still in the bin", n)
		}
	})
}

func TestWhoPurges(t *testing.T) {
	for name, c := range map[string]struct {
		fixture func(*testing.T, int) *fixture
		node    func(*fixture)
		delay   time.Duration // after the share has expired
		want    string
	}{
		"its actor":         {newCurrentFixture, func(f *fixture) { f.runActors(2) }, 0, "purge a n2"},
		"its node is down":  {newCurrentFixture, func(f *fixture) { f.down(2) }, 0, "purge a"},
		"its node hangs":    {newCurrentFixture, func(*fixture) {}, time.Minute, "purge a"},
		"during an upgrade": {newFixture, func(f *fixture) { f.runActors(2) }, 0, "purge a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := c.fixture(t, 2)
				f.recycle(2, "a")
				c.node(f)
				defer f.lead(f.controller())()
				after(time.Minute + c.delay - time.Second)
				f.wantCommands()
				after(scanInterval + time.Second)
				f.wantCommands(c.want)
				after(time.Hour)
				f.wantCommands()
			})
		})
	}
}

func TestWhoCancelsAPromotion(t *testing.T) {
	single := func(f *fixture) { f.must(&fsm.PromoteShare{Share: "b", Replica: "b-3", Task: "t2"}) }
	both := func(f *fixture) {
		f.must(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"a", "b"}},
			&fsm.PromoteGroup{Group: "g", Members: []fsm.MemberPromotion{{Share: "a", Replica: "a-3", Task: "t1"}, {Share: "b", Replica: "b-3", Task: "t2"}}})
	}
	for name, c := range map[string]struct {
		fixture func(*testing.T, int) *fixture
		promote func(*fixture)
		actors  []int // the other nodes hang
		delay   time.Duration
		want    string
	}{
		"the share's actor":      {newCurrentFixture, single, []int{1, 2}, 0, "cancel b n2"},
		"the share's node hangs": {newCurrentFixture, single, []int{1}, grace, "cancel b"},
		"during an upgrade":      {newFixture, single, []int{1, 2}, 0, "cancel b"},
		"the group's actor":      {newCurrentFixture, both, []int{1, 2}, 0, "cancel a n1"},
		"the group's node hangs": {newCurrentFixture, both, []int{2}, grace, "cancel a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := c.fixture(t, 3)
				f.share("a", "manual", 1, 3)
				f.share("b", "manual", 2, 3)
				for _, node := range c.actors {
					f.runActors(node)
				}
				defer f.lead(f.controller())()
				c.promote(f)
				after(promotionTimeout + c.delay - time.Second)
				f.wantCommands()
				after(3 * time.Second)
				f.wantCommands(c.want)
				if f.View().Task("a").Running() || f.View().Task("b").Running() {
					t.Error("a promotion still runs")
				}
				after(time.Hour)
				f.wantCommands()
			})
		})
	}
}
