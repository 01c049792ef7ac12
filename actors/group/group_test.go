package group

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// fixture is a real state machine without a log, and a group of two shares: docs is active on n1 with a standby on n2, and media is on n2.
type fixture struct {
	*testing.T
	machine *fsm.Machine
	index   uint64
	cuts    [][]Member // that came back without an error
	late    error      // what the barrier says
	during  func()     // happens while it cuts
	now     time.Time

	// calls are those that the process made to the cluster and the barrier. It dies at one of them: before it is carried out, or before the answer
	// comes.
	calls, dies int
	carriedOut  bool
	minted      int
	dead        bool
}

var errDead = errors.New("the process is dead")

func (f *fixture) call(do func()) error {
	f.calls++
	last := f.calls == f.dies
	if f.dead || last && !f.carriedOut {
		f.dead = true
		return errDead
	}
	do()
	if last {
		f.dead = true
		return errDead
	}
	return nil
}

func (f *fixture) View() *fsm.View { return f.machine.View() }

func (f *fixture) ReadView(context.Context) (view *fsm.View, err error) {
	err = f.call(func() { view = f.machine.View() })
	return view, err
}

func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (result fsm.Result, err error) {
	err = f.call(func() { result = f.apply(meta, c) })
	return result, err
}

func (f *fixture) apply(meta fsm.Meta, c fsm.Command) fsm.Result {
	data := fsm.Encode(meta, c)
	f.index++
	return f.machine.Apply(f.index, data)
}

func (f *fixture) Cut(_ context.Context, members []Member) (held time.Duration, err error) {
	dead := f.call(func() {
		if f.during != nil {
			f.during()
		}
		if err = f.late; err == nil {
			f.cuts = append(f.cuts, members)
		}
	})
	return 3 * time.Millisecond, errors.Join(err, dead)
}

func (f *fixture) must(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		if result := f.apply(fsm.Meta{At: 1, Actor: "user/admin"}, c); result.Err != nil {
			f.Fatalf("%T: %v", c, result.Err)
		}
	}
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, machine: fsm.New(), now: time.Unix(1000, 0)}
	f.must(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for _, id := range []cairn.NodeID{"n1", "n2"} {
		hash := make([]byte, 32)
		f.must(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 60}},
			&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: hash, KeyHash: hash},
			&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "data"), Node: id, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			}}})
	}
	for name, where := range map[string][]fsm.Placement{
		"docs": {{ID: "r-docs", Pool: "n1/data"}, {ID: "r-docs-2", Pool: "n2/data"}}, "media": {{ID: "r-media", Pool: "n2/data"}},
	} {
		f.must(&fsm.CreateShare{Replicas: where, Share: cairn.Share{
			ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
		}})
	}
	f.report()
	f.must(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "shop"}, Members: []cairn.ShareID{"docs", "media"}})
	return f
}

// report says for the replicas' nodes that everything is as it is wanted, but for what only a barrier cuts.
func (f *fixture) report() {
	f.Helper()
	for _, id := range []cairn.ReplicaID{"r-docs", "r-docs-2", "r-media"} {
		view := f.machine.View()
		r := view.Replica(id)
		c := &fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
			Presence: cairn.Present, Size: r.Want.Size, InSync: true, Kept: r.Want.Keep.Snapshot, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
		}}
		for i := range view.InstancesOn(id) {
			if of := view.Snapshot(i.Snapshot).GroupSnapshot; of == "" || !view.GroupSnapshot(of).State.Pending() {
				c.Snapshots = append(c.Snapshots, fsm.SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
			}
		}
		f.must(c)
	}
}

// snapshot asks for one of the group, always under the same name.
func (f *fixture) snapshot(id cairn.GroupSnapshotID) cairn.GroupSnapshotID {
	f.Helper()
	f.must(&fsm.CreateGroupSnapshot{
		Snapshot: cairn.GroupSnapshot{ID: id, Group: "g", Name: "a"}, Members: []fsm.MemberSnapshot{{Share: "docs", Snapshot: "a-docs"}, {Share: "media", Snapshot: "a-media"}},
	})
	return id
}

func (f *fixture) actor(node cairn.NodeID) *Actor {
	return &Actor{
		Node: node, Viewer: f, Applier: f, Barrier: f, Now: func() time.Time { return f.now }, NewID: func() string { f.minted++; return fmt.Sprint("id-", f.minted) },
	}
}

// settle lets both nodes work until neither has anything to do.
func (f *fixture) settle() {
	f.Helper()
	for range 10 {
		quiet := true
		for _, node := range []cairn.NodeID{"n1", "n2"} {
			actor := f.actor(node)
			for key := range Woken(f.View(), node, nil) {
				quiet = false
				if _, err := actor.Reconcile(f.Context(), key.ID); err != nil && !errors.Is(err, errDead) {
					f.Fatal(err)
				}
				f.dead = false // it is started again
			}
		}
		f.report()
		if quiet {
			return
		}
	}
	f.Fatal("there is always something to do")
}

// outcome is what became of a group snapshot, and which snapshots there are.
func (f *fixture) outcome(id cairn.GroupSnapshotID) string {
	of := f.View().GroupSnapshot(id)
	text := string(of.State)
	for s := range f.View().Snapshots("") {
		text += fmt.Sprintf(" %s=%s", s.ID, s.Status)
	}
	if text != string(of.State) && of.State == cairn.GroupSnapshotError {
		f.Errorf("something is left of a failed group snapshot: %s", text)
	}
	return text
}

func TestCut(t *testing.T) {
	f := newFixture(t)
	id := f.snapshot("c-a")
	f.settle()
	if got := f.outcome(id); got != "available a-docs=available a-media=available" {
		t.Error(got)
	}
	want := []Member{{"n1", "r-docs", 1, "a-docs"}, {"n2", "r-media", 1, "a-media"}}
	if len(f.cuts) != 1 || !slices.Equal(f.cuts[0], want) {
		t.Errorf("the barrier cut %v, want %v", f.cuts, want)
	}
	if of := f.View().GroupSnapshot(id); of.Held != int64(3*time.Millisecond) || of.CreatedAt != 1000e9 {
		t.Errorf("%+v", of)
	}
}

func TestBarrierFails(t *testing.T) {
	f := newFixture(t)
	f.late = fmt.Errorf("node n2: is not done within 500ms: %w", cairn.ErrTimeout)
	id := f.snapshot("c-a")
	f.settle()
	if got := f.outcome(id); got != "error" {
		t.Error(got)
	}
	if fault := f.View().GroupSnapshot(id).Fault; fault.Code != cairn.FaultTimeout || !strings.Contains(fault.Message, "500ms") {
		t.Errorf("%+v", fault)
	}
	f.late = nil
	id = f.snapshot("c-b") // in place of the one that has failed
	f.settle()
	if got := f.outcome(id); got != "available a-docs=available a-media=available" {
		t.Error(got)
	}
}

// TestMemberTakenOver: what the barrier says of a replica that is not the active one any more counts for nothing.
func TestMemberTakenOver(t *testing.T) {
	for name, during := range map[string][]fsm.Command{
		"failover": {
			&fsm.SetNodeState{Node: "n1", State: cairn.NodeDown},
			&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "docs", Replica: "r-docs-2", Epoch: 1, Snapshot: "y", Keep: "kept", Forced: true}}},
			&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp},
		},
		"a node was away": {&fsm.SetNodeState{Node: "n2", State: cairn.NodeDown}, &fsm.SetNodeState{Node: "n2", State: cairn.NodeUp}},
		"deleted":         {&fsm.DeleteGroupSnapshot{ID: "c-a"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			id := f.snapshot("c-a")
			f.during = func() { f.must(during...) }
			f.settle()
			if f.View().GroupSnapshot(id) == nil {
				if n := len(slices.Collect(f.View().Snapshots(""))); n > 0 {
					t.Errorf("%d snapshots are left", n)
				}
			} else if got := f.outcome(id); got != "error" {
				t.Error(got)
			}
			if len(f.cuts) != 1 {
				t.Errorf("the barrier has cut %d times", len(f.cuts))
			}
		})
	}
}

// TestCrash kills the process at each of its calls, and starts it again. What is available was cut at one point in time, by a barrier that said so
// to who then committed it; otherwise nothing is left.
func TestCrash(t *testing.T) {
	outcomes := make(map[string]int)
	for _, carriedOut := range []bool{false, true} {
		for dies := 1; ; dies++ {
			f := newFixture(t)
			id := f.snapshot("c-a")
			f.dies, f.carriedOut = dies, carriedOut
			f.settle()
			got := f.outcome(id)
			if got != "error" && (got != "available a-docs=available a-media=available" || len(f.cuts) != 1) {
				t.Errorf("died at call %d, carried out %v: %s after %d cuts", dies, carriedOut, got, len(f.cuts))
			}
			outcomes[strings.Fields(got)[0]]++
			if f.calls < dies {
				break
			}
		}
	}
	if outcomes["error"] < 4 || outcomes["available"] < 4 {
		t.Errorf("the sweep came to %v", outcomes)
	}
}

func TestWoken(t *testing.T) {
	f := newFixture(t)
	change := []fsm.Change{{Table: fsm.TableGroupSnapshots, Key: "c-a"}, {Table: fsm.TableShares, Key: "docs"}}
	woken := func() string {
		return fmt.Sprint(slices.Collect(Woken(f.View(), "n1", change)), slices.Collect(Woken(f.View(), "n1", nil)), slices.Collect(Woken(f.View(), "n2", nil)))
	}
	if got := woken(); got != "[] [] []" {
		t.Errorf("without a snapshot: %s", got)
	}
	f.snapshot("c-a")
	if got := woken(); got != "[group/g group/g] [group/g] []" {
		t.Errorf("the home of the first member is n1: %s", got)
	}
	f.settle()
	if got := woken(); got != "[] [] []" {
		t.Errorf("when it is done: %s", got)
	}
}
