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

// fixture is a real state machine without Raft, a fake clock, and the share actors of two nodes.
type fixture struct {
	*testing.T
	machine   *fsm.Machine
	mu        sync.Mutex // Serializes commands.
	index     uint64
	now       time.Time
	staleView *fsm.View // If set, View returns this stale view.
	first     *Actor
	second    *Actor
}

func (f *fixture) View() *fsm.View {
	if f.staleView != nil {
		return f.staleView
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

func (f *fixture) mustApply(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		result, err := f.Apply(f.Context(), fsm.Meta{At: f.now.UnixNano(), Actor: "user/admin"}, c)
		if err := errors.Join(err, result.Err); err != nil {
			f.Fatalf("%T: %v", c, err)
		}
	}
}

// newFixture returns a fixture with one share, which is active on n1 and has a standby on n2.
func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, machine: fsm.New(), now: time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)}
	clock := func() time.Time { return f.now }
	newID := func() string { return fmt.Sprint("id-", f.machine.View().Index()) }
	f.first = &Actor{Node: "n1", Viewer: f, Applier: f, Now: clock, NewID: newID}
	f.second = &Actor{Node: "n2", Viewer: f, Applier: f, Now: clock, NewID: newID}
	f.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i, id := range []cairn.NodeID{"n1", "n2"} {
		if i > 0 {
			hash := make([]byte, 32)
			f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "k", Node: id, Name: string(id), SecretHash: hash, ExpiresAt: f.now.Add(time.Hour).UnixNano()}},
				&fsm.ConsumeJoinToken{ID: "k", SecretHash: hash, KeyHash: hash})
		}
		f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "data"), Node: id, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV},
			}}})
	}
	f.mustApply(&fsm.CreateShare{
		Share: cairn.Share{
			ID: "s", Project: cairn.DefaultProject, Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
		},
		Replicas: []fsm.Placement{{ID: "r1", Pool: "n1/data"}, {ID: "r2", Pool: "n2/data"}},
	})
	f.reportReplicasConverged()
	return f
}

// reportReplicasConverged reports that every replica has reached its desired state.
func (f *fixture) reportReplicasConverged() {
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
		f.mustApply(c)
	}
}

// reconcile runs one pass of the actor and then reports all replicas as converged. It returns the
// delay that the actor requested.
func (f *fixture) reconcile(a *Actor) time.Duration {
	f.Helper()
	outcome, err := a.Reconcile(f.Context(), "s")
	if err != nil {
		f.Fatal(err)
	}
	f.reportReplicasConverged()
	return outcome.Again
}

func (f *fixture) snapshotNames() string {
	var names []string
	for s := range f.machine.View().SnapshotsOf("s") {
		names = append(names, s.Name)
	}
	return strings.Join(names, " ")
}

func (f *fixture) wantSnapshots(what, want string) {
	f.Helper()
	if got := f.snapshotNames(); got != want {
		f.Errorf("%s: snapshots %q, want %q", what, got, want)
	}
}

func TestScheduleCreatesAndExpiresSnapshots(t *testing.T) {
	f := newFixture(t)
	if again := f.reconcile(f.first); again != 0 {
		t.Errorf("a share without a schedule is requeued after %s", again)
	}
	f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p", Share: "s", Name: "manual"}},
		&fsm.SetSchedule{Type: cairn.DefaultType, Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	f.reportReplicasConverged()
	f.reconcile(f.second)
	f.wantSnapshots("at the standby", "manual")
	for range 3 {
		f.reconcile(f.first)
		f.wantSnapshots("the first snapshot is taken immediately, and only once", "manual auto-20261222-0120")
	}
	// The actor waits for 90% of the remaining 40 minutes, to allow for jitter.
	if again := f.reconcile(f.first); again <= 30*time.Minute || again > 36*time.Minute+scheduleDelay {
		t.Errorf("40 minutes before the next snapshot, the actor is requeued after %s", again)
	}
	for range 30 { // Several missed runs cause only one snapshot.
		f.now = f.now.Add(5 * time.Hour)
		f.reconcile(f.first)
		f.reconcile(f.first)
	}
	f.reconcile(f.first)
	f.wantSnapshots("after several days", "manual auto-20261228-0220 auto-20261228-0720")
}

// TestStaleViewDeletesNoSnapshots checks that a node does not expire snapshots by a stale schedule
// that retains fewer snapshots than the current one.
func TestStaleViewDeletesNoSnapshots(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "3"}})
	for range 3 {
		f.reconcile(f.first)
		f.now = f.now.Add(time.Hour)
	}
	before := f.snapshotNames()
	f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "1"}})
	f.staleView = f.machine.View()
	f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "3"}})
	f.reconcile(f.first)
	f.wantSnapshots("with a stale view", before)
	f.staleView = nil
	f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1d", Keep: "1"}})
	f.reconcile(f.first)
	f.wantSnapshots("after the retention was really reduced", "auto-20261222-0320")
}

// TestRejectedSnapshotIsRetriedLater checks that the actor neither fails nor retries every second
// when the quota rejects a scheduled snapshot.
func TestRejectedSnapshotIsRetriedLater(t *testing.T) {
	f, none := newFixture(t), int64(0)
	f.mustApply(&fsm.ChangeQuota{Project: cairn.DefaultProject, Snapshots: &none}, &fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: "3"}})
	if again := f.reconcile(f.first); again != schedule.Retry {
		t.Errorf("after a rejection the actor is requeued after %s", again)
	}
	f.wantSnapshots("beyond the quota", "")
}

func TestShareActorWakesOnlyOnActiveNode(t *testing.T) {
	f := newFixture(t)
	woken := func(node cairn.NodeID, changes ...fsm.Change) string {
		return fmt.Sprint(slices.Collect(KeysToWake(f.machine.View(), node, changes)))
	}
	share, kind := fsm.Change{Table: fsm.TableShares, Key: "s"}, fsm.Change{Table: fsm.TableTypes, Key: cairn.DefaultType}
	if got := woken("n1", share, kind) + woken("n1"); got != "[][]" {
		t.Errorf("without a schedule: %s", got)
	}
	f.mustApply(&fsm.SetSchedule{Type: cairn.DefaultType, Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	f.reconcile(f.first)
	var snapshot fsm.Change
	for s := range f.machine.View().SnapshotsOf("s") {
		snapshot = fsm.Change{Table: fsm.TableSnapshots, Key: string(s.ID)}
	}
	one := fmt.Sprint([]actors.Key{{Kind: cairn.KindShare, ID: "s"}})
	for name, changes := range map[string][]fsm.Change{"share": {share}, "type": {kind}, "snapshot": {snapshot}, "everything": nil} {
		if got := woken("n1", changes...); got != one {
			t.Errorf("%s, active here: %s", name, got)
		}
		if got := woken("n2", changes...); got != "[]" {
			t.Errorf("%s, active elsewhere: %s", name, got)
		}
	}
}

// TestRecordLimitStopsSchedulesOfExternalUsers uses a project that has no stored member.
func TestRecordLimitStopsSchedulesOfExternalUsers(t *testing.T) {
	for creator, want := range map[string]error{"oidc:ann": cairn.ErrQuota, "admin": nil, "deleted": nil, "": nil} {
		t.Run("creator "+creator, func(t *testing.T) {
			f := newFixture(t)
			f.mustApply(&fsm.CreateUser{User: cairn.User{Name: "deleted", Role: cairn.UserOperator, Serial: "02"}}, &fsm.DeleteUser{Name: "deleted"})
			result, err := f.Apply(t.Context(), fsm.Meta{At: f.now.UnixNano(), Actor: "user/" + creator, Creator: creator}, &fsm.CreateShare{
				Share:    cairn.Share{ID: "w", Project: "web", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20},
				Replicas: []fsm.Placement{{ID: "r3", Pool: "n1/data"}},
			})
			if err := errors.Join(err, result.Err); err != nil {
				t.Fatal(err)
			}
			f.reportReplicasConverged()
			f.mustApply(&fsm.ChangeQuota{Project: "web", Records: new(cairn.MakeOwnLimit(1))},
				&fsm.SetSchedule{Share: "w", Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
			outcome, err := f.first.Reconcile(t.Context(), "w")
			if taken := f.View().Footprint("web").Records > 1; err != nil || !errors.Is(outcome.Blocked, want) || taken != (want == nil) {
				t.Errorf("snapshot taken: %t, blocked by %v, %v; want %v", taken, outcome.Blocked, err, want)
			}
		})
	}
}
