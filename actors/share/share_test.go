package share

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// fixture is a real state machine without a log, a clock, and the actors of two nodes.
type fixture struct {
	*testing.T
	machine *fsm.Machine
	mu      sync.Mutex // orders commands
	index   uint64
	now     time.Time
	old     *fsm.View // what View returns, if it is set
	first   *Actor
	second  *Actor
}

func (f *fixture) View() *fsm.View {
	if f.old != nil {
		return f.old
	}
	return f.machine.View()
}

func (f *fixture) ReadView(context.Context) (*fsm.View, error) { return f.machine.View(), nil }

func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(meta, c)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index++
	return f.machine.Apply(f.index, data), nil
}

func (f *fixture) must(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		result, err := f.Apply(f.Context(), fsm.Meta{At: f.now.UnixNano(), Actor: "user/admin"}, c)
		if err := errors.Join(err, result.Err); err != nil {
			f.Fatalf("%T: %v", c, err)
		}
	}
}

// newFixture has a share of which n1 has the active replica and n2 a standby.
func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, machine: fsm.New(), now: time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)}
	clock := func() time.Time { return f.now }
	mint := func() string { return fmt.Sprint("id-", f.machine.View().Index()) }
	f.first = &Actor{Node: "n1", Viewer: f, Applier: f, Now: clock, NewID: mint}
	f.second = &Actor{Node: "n2", Viewer: f, Applier: f, Now: clock, NewID: mint}
	f.must(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i, id := range []cairn.NodeID{"n1", "n2"} {
		if i > 0 {
			hash := make([]byte, 32)
			f.must(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "k", Node: id, Name: string(id), SecretHash: hash, ExpiresAt: f.now.Add(time.Hour).UnixNano()}},
				&fsm.ConsumeJoinToken{ID: "k", SecretHash: hash, KeyHash: hash})
		}
		f.must(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "data"), Node: id, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			}}})
	}
	f.must(&fsm.CreateShare{
		Share: cairn.Share{
			ID: "s", Project: cairn.DefaultProject, Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
		},
		Replicas: []fsm.Placement{{ID: "r1", Pool: "n1/data"}, {ID: "r2", Pool: "n2/data"}},
	})
	f.report()
	return f
}

// report says for the replicas' nodes that everything is as it is wanted.
func (f *fixture) report() {
	f.Helper()
	for r := range f.machine.View().Replicas() {
		id, view := r.ID, f.machine.View()
		if r = view.Replica(id); r == nil {
			continue
		}
		c := &fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
			Presence: r.Want.Presence, Size: r.Want.Size, InSync: true, Synced: r.Want.SyncTo, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
		}}
		if r.Want.Sealed {
			c.Have.Sealed = "last"
		}
		for i := range view.InstancesOn(id) {
			c.Snapshots = append(c.Snapshots, fsm.SnapshotHave{Snapshot: i.Snapshot, Have: i.Want})
		}
		f.must(c)
	}
}

// pass runs an actor, has the replicas do what is wanted of them, and returns when it wants to look again.
func (f *fixture) pass(a *Actor) time.Duration {
	f.Helper()
	outcome, err := a.Reconcile(f.Context(), "s")
	if err != nil {
		f.Fatal(err)
	}
	f.report()
	return outcome.Again
}

func (f *fixture) snapshots() string {
	var names []string
	for s := range f.machine.View().SnapshotsOf("s") {
		names = append(names, s.Name)
	}
	return strings.Join(names, " ")
}

func (f *fixture) wants(what, want string) {
	f.Helper()
	if got := f.snapshots(); got != want {
		f.Errorf("%s: snapshots %q, want %q", what, got, want)
	}
}

func TestSchedule(t *testing.T) {
	f := newFixture(t)
	if again := f.pass(f.first); again != 0 {
		t.Errorf("a share without a schedule is looked at again after %s", again)
	}
	f.must(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p", Share: "s", Name: "manual"}},
		&fsm.SetSchedule{Type: cairn.DefaultType, Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	f.report()
	f.pass(f.second)
	f.wants("at the standby", "manual")
	for range 3 {
		f.pass(f.first)
		f.wants("the first one at once, and once", "manual auto-20261222-0120")
	}
	if again := f.pass(f.first); again <= 30*time.Minute || again > 36*time.Minute { // a tenth more would still be in time
		t.Errorf("40 minutes before the next one the actor looks again after %s", again)
	}
	for range 30 { // hours in which the node was off count once
		f.now = f.now.Add(5 * time.Hour)
		f.pass(f.first)
		f.pass(f.first)
	}
	f.pass(f.first)
	f.wants("after days", "manual auto-20261228-0220 auto-20261228-0720")
}

// TestOldView is a node that comes back with a state in which less was to be kept.
func TestOldView(t *testing.T) {
	f := newFixture(t)
	f.must(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "3"}})
	for range 3 {
		f.pass(f.first)
		f.now = f.now.Add(time.Hour)
	}
	before := f.snapshots()
	f.must(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "1"}})
	f.old = f.machine.View()
	f.must(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "3"}})
	f.pass(f.first)
	f.wants("by an old view", before)
	f.old = nil
	f.must(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "1"}})
	f.pass(f.first)
	f.wants("when that is so", "auto-20261222-0320")
}

// TestRefused is a snapshot that the cluster refuses: the actor neither fails nor asks every second.
func TestRefused(t *testing.T) {
	f, none := newFixture(t), int64(0)
	f.must(&fsm.ChangeQuota{Project: cairn.DefaultProject, Snapshots: &none}, &fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "3"}})
	if again := f.pass(f.first); again != schedule.Retry {
		t.Errorf("after a refusal the actor looks again after %s", again)
	}
	f.wants("beyond the quota", "")
}

func TestWoken(t *testing.T) {
	f := newFixture(t)
	woken := func(node cairn.NodeID, changes ...fsm.Change) string {
		return fmt.Sprint(slices.Collect(Woken(f.machine.View(), node, changes)))
	}
	share, kind := fsm.Change{Table: fsm.TableShares, Key: "s"}, fsm.Change{Table: fsm.TableTypes, Key: cairn.DefaultType}
	if got := woken("n1", share, kind) + woken("n1"); got != "[][]" {
		t.Errorf("without a schedule: %s", got)
	}
	f.must(&fsm.SetSchedule{Type: cairn.DefaultType, Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	f.pass(f.first)
	var cut fsm.Change
	for s := range f.machine.View().SnapshotsOf("s") {
		cut = fsm.Change{Table: fsm.TableSnapshots, Key: string(s.ID)}
	}
	one := fmt.Sprint([]actors.Key{{Kind: cairn.KindShare, ID: "s"}})
	for name, changes := range map[string][]fsm.Change{"share": {share}, "type": {kind}, "snapshot": {cut}, "everything": nil} {
		if got := woken("n1", changes...); got != one {
			t.Errorf("%s, active here: %s", name, got)
		}
		if got := woken("n2", changes...); got != "[]" {
			t.Errorf("%s, active elsewhere: %s", name, got)
		}
	}
}
