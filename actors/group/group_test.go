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

// fixture is a real state machine without Raft, with a group of two shares. Share docs is active on
// n1 and has a standby on n2. Share media is on n2.
type fixture struct {
	*testing.T
	machine      *fsm.Machine
	index        uint64
	barrierCalls [][]Member // Members of each successful Cut call.
	barrierErr   error      // Error that Cut returns.
	duringCut    func()     // Hook that runs during Cut.
	now          time.Time

	// calls counts the actor's calls to the cluster and the barrier. The simulated process crashes
	// at call number crashAt: after the call takes effect if crashAfterEffect is set, and before it
	// otherwise.
	calls, crashAt   int
	crashAfterEffect bool
	lastID           int
	crashed          bool
}

var errCrashed = errors.New("the process is dead")

// runCallUnlessCrashed counts one call and runs do, unless the simulated process crashes first.
func (f *fixture) runCallUnlessCrashed(do func()) error {
	f.calls++
	last := f.calls == f.crashAt
	if f.crashed || last && !f.crashAfterEffect {
		f.crashed = true
		return errCrashed
	}
	do()
	if last {
		f.crashed = true
		return errCrashed
	}
	return nil
}

func (f *fixture) View() *fsm.View { return f.machine.View() }

func (f *fixture) ReadView(context.Context) (view *fsm.View, err error) {
	err = f.runCallUnlessCrashed(func() { view = f.machine.View() })
	return view, err
}

func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (result fsm.Result, err error) {
	err = f.runCallUnlessCrashed(func() { result = f.apply(meta, c) })
	return result, err
}

func (f *fixture) apply(meta fsm.Meta, c fsm.Command) fsm.Result {
	data := fsm.Encode(meta, c)
	f.index++
	return f.machine.Apply(f.index, data)
}

func (f *fixture) Cut(_ context.Context, members []Member) (held time.Duration, err error) {
	dead := f.runCallUnlessCrashed(func() {
		if f.duringCut != nil {
			f.duringCut()
		}
		if err = f.barrierErr; err == nil {
			f.barrierCalls = append(f.barrierCalls, members)
		}
	})
	return 3 * time.Millisecond, errors.Join(err, dead)
}

func (f *fixture) mustApply(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		if result := f.apply(fsm.Meta{At: 1, Actor: "user/admin"}, c); result.Err != nil {
			f.Fatalf("%T: %v", c, result.Err)
		}
	}
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, machine: fsm.New(), now: time.Unix(1000, 0)}
	f.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for _, id := range []cairn.NodeID{"n1", "n2"} {
		hash := make([]byte, 32)
		f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 60}},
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
		f.mustApply(&fsm.CreateShare{Replicas: where, Share: cairn.Share{
			ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
		}})
	}
	f.reportReplicasConverged()
	f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "shop"}, Members: []cairn.ShareID{"docs", "media"}})
	return f
}

// reportReplicasConverged reports that every replica has reached its desired state, except for the
// snapshots that only the barrier can take.
func (f *fixture) reportReplicasConverged() {
	f.Helper()
	for _, id := range []cairn.ReplicaID{"r-docs", "r-docs-2", "r-media"} {
		view := f.machine.View()
		r := view.Replica(id)
		c := &fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
			Presence: cairn.Present, Size: r.Want.Size, InSync: true, Kept: r.Want.Keep.Snapshot, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
		}}
		for i := range view.InstancesOn(id) {
			// A snapshot that was deleted while the node was down has no row.
			if snap := view.Snapshot(i.Snapshot); snap == nil || snap.GroupSnapshot == "" || !view.GroupSnapshot(snap.GroupSnapshot).State.Pending() {
				c.Snapshots = append(c.Snapshots, fsm.SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
			}
		}
		f.mustApply(c)
	}
}

// requestSnapshot requests a group snapshot with the given ID. The name is always "a".
func (f *fixture) requestSnapshot(id cairn.GroupSnapshotID) cairn.GroupSnapshotID {
	f.Helper()
	f.mustApply(&fsm.CreateGroupSnapshot{
		Snapshot: cairn.GroupSnapshot{ID: id, Group: "g", Name: "a"}, Members: []fsm.MemberSnapshot{{Share: "docs", Snapshot: "a-docs"}, {Share: "media", Snapshot: "a-media"}},
	})
	return id
}

func (f *fixture) newActor(node cairn.NodeID) *Actor {
	return &Actor{
		Node: node, Viewer: f, Applier: f, Barrier: f, Now: func() time.Time { return f.now }, NewID: func() string { f.lastID++; return fmt.Sprint("id-", f.lastID) },
	}
}

// reconcileUntilIdle runs the actors of both nodes until neither has work left.
func (f *fixture) reconcileUntilIdle() {
	f.Helper()
	for range 10 {
		quiet := true
		for _, node := range []cairn.NodeID{"n1", "n2"} {
			actor := f.newActor(node)
			for key := range KeysToWake(f.View(), node, nil) {
				quiet = false
				if _, err := actor.Reconcile(f.Context(), key.ID); err != nil && !errors.Is(err, errCrashed) {
					f.Fatal(err)
				}
				f.crashed = false // Restart the crashed process.
			}
		}
		f.reportReplicasConverged()
		if quiet {
			return
		}
	}
	f.Fatal("the actors never became idle")
}

// describeSnapshot returns the state of a group snapshot, followed by the status of every snapshot.
func (f *fixture) describeSnapshot(id cairn.GroupSnapshotID) string {
	gs := f.View().GroupSnapshot(id)
	text := string(gs.State)
	for s := range f.View().Snapshots("") {
		text += fmt.Sprintf(" %s=%s", s.ID, s.Status)
	}
	if text != string(gs.State) && gs.State == cairn.GroupSnapshotError {
		f.Errorf("a failed group snapshot left member snapshots: %s", text)
	}
	return text
}

func TestGroupSnapshotBecomesAvailable(t *testing.T) {
	f := newFixture(t)
	id := f.requestSnapshot("c-a")
	f.reconcileUntilIdle()
	if got := f.describeSnapshot(id); got != "available a-docs=available a-media=available" {
		t.Error(got)
	}
	want := []Member{{"n1", "r-docs", 1, "a-docs"}, {"n2", "r-media", 1, "a-media"}}
	if len(f.barrierCalls) != 1 || !slices.Equal(f.barrierCalls[0], want) {
		t.Errorf("barrier calls = %v, want %v", f.barrierCalls, want)
	}
	if gs := f.View().GroupSnapshot(id); gs.Held != int64(3*time.Millisecond) || gs.CreatedAt != 1000e9 {
		t.Errorf("%+v", gs)
	}
}

func TestBarrierErrorFailsSnapshot(t *testing.T) {
	f := newFixture(t)
	f.barrierErr = fmt.Errorf("node n2: did not finish within 500ms: %w", cairn.ErrTimeout)
	id := f.requestSnapshot("c-a")
	f.reconcileUntilIdle()
	if got := f.describeSnapshot(id); got != "error" {
		t.Error(got)
	}
	if fault := f.View().GroupSnapshot(id).Fault; fault.Code != cairn.FaultTimeout || !strings.Contains(fault.Message, "500ms") {
		t.Errorf("%+v", fault)
	}
	f.barrierErr = nil
	// Request a new group snapshot, which replaces the failed one.
	id = f.requestSnapshot("c-b")
	f.reconcileUntilIdle()
	if got := f.describeSnapshot(id); got != "available a-docs=available a-media=available" {
		t.Error(got)
	}
}

// TestChangeDuringBarrierFailsSnapshot checks that the barrier's result is discarded if a member
// fails over, a node goes down or the group snapshot is deleted during the barrier.
func TestChangeDuringBarrierFailsSnapshot(t *testing.T) {
	for name, during := range map[string][]fsm.Command{
		"failover": {
			&fsm.SetNodeState{Node: "n1", State: cairn.NodeDown},
			&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "docs", Replica: "r-docs-2", Epoch: 1, Snapshot: "y", Keep: "kept", Forced: true}}},
			&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp},
		},
		"a node was briefly down": {&fsm.SetNodeState{Node: "n2", State: cairn.NodeDown}, &fsm.SetNodeState{Node: "n2", State: cairn.NodeUp}},
		"deleted":                 {&fsm.DeleteGroupSnapshot{ID: "c-a"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			id := f.requestSnapshot("c-a")
			f.duringCut = func() { f.mustApply(during...) }
			f.reconcileUntilIdle()
			if f.View().GroupSnapshot(id) == nil {
				if n := len(slices.Collect(f.View().Snapshots(""))); n > 0 {
					t.Errorf("%d snapshots are left", n)
				}
			} else if got := f.describeSnapshot(id); got != "error" {
				t.Error(got)
			}
			if len(f.barrierCalls) != 1 {
				t.Errorf("the barrier succeeded %d times", len(f.barrierCalls))
			}
		})
	}
}

// TestGroupSnapshotIsAllOrNothingAfterCrash crashes and restarts the process at each of its calls.
// The group snapshot must either become available after exactly one successful barrier, or fail
// without leaving member snapshots.
func TestGroupSnapshotIsAllOrNothingAfterCrash(t *testing.T) {
	outcomes := make(map[string]int)
	for _, afterEffect := range []bool{false, true} {
		for crashAt := 1; ; crashAt++ {
			f := newFixture(t)
			id := f.requestSnapshot("c-a")
			f.crashAt, f.crashAfterEffect = crashAt, afterEffect
			f.reconcileUntilIdle()
			got := f.describeSnapshot(id)
			if got != "error" && (got != "available a-docs=available a-media=available" || len(f.barrierCalls) != 1) {
				t.Errorf("crashed at call %d, after its effect %v: %s after %d barriers", crashAt, afterEffect, got, len(f.barrierCalls))
			}
			outcomes[strings.Fields(got)[0]]++
			if f.calls < crashAt {
				break
			}
		}
	}
	if outcomes["error"] < 4 || outcomes["available"] < 4 {
		t.Errorf("outcomes %v, want at least 4 of each", outcomes)
	}
}

func TestGroupActorWakesOnlyOnCoordinator(t *testing.T) {
	f := newFixture(t)
	change := []fsm.Change{{Table: fsm.TableGroupSnapshots, Key: "c-a"}, {Table: fsm.TableShares, Key: "docs"}}
	woken := func() string {
		return fmt.Sprint(slices.Collect(KeysToWake(f.View(), "n1", change)), slices.Collect(KeysToWake(f.View(), "n1", nil)), slices.Collect(KeysToWake(f.View(), "n2", nil)))
	}
	if got := woken(); got != "[] [] []" {
		t.Errorf("woken actors without a snapshot = %s, want none", got)
	}
	f.requestSnapshot("c-a")
	if got := woken(); got != "[group/g group/g] [group/g] []" {
		t.Errorf("woken actors = %s, want only the group actor on n1", got)
	}
	f.reconcileUntilIdle()
	if got := woken(); got != "[] [] []" {
		t.Errorf("woken actors after the snapshot completed = %s, want none", got)
	}
}
