package group

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// reconcileUntilStable runs the actors of both nodes until the state stops changing. It returns the
// delay that n1's actor last requested.
func (f *fixture) reconcileUntilStable() (again time.Duration) {
	f.Helper()
	for before := uint64(0); before != f.View().Digest(); f.reportReplicasConverged() {
		before = f.View().Digest()
		for _, node := range []cairn.NodeID{"n2", "n1"} {
			outcome, err := f.newActor(node).Reconcile(f.Context(), "g")
			if err != nil {
				f.Fatal(err)
			}
			again = outcome.Again
		}
	}
	return again
}

func (f *fixture) snapshotStates() string {
	var names []string
	for gs := range f.View().GroupSnapshots("g") {
		names = append(names, gs.Name+"="+string(gs.State))
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (f *fixture) wantSnapshots(what, want string) {
	f.Helper()
	if got := f.snapshotStates(); got != want {
		f.Errorf("%s: %s, want %s", what, got, want)
	}
}

func TestScheduleCreatesAndExpiresSnapshots(t *testing.T) {
	f := newFixture(t)
	f.now = time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)
	if again := f.reconcileUntilStable(); again != 0 {
		t.Errorf("a group without a schedule is requeued after %s", again)
	}
	f.requestSnapshot("manual")
	f.mustApply(&fsm.SetSchedule{Group: "g", Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	f.reconcileUntilStable()
	f.wantSnapshots("the first scheduled snapshot immediately follows the manual one", "a=available group-20261222-0120=available")
	// The next snapshot is due in 40 minutes and the group's delay. The actor waits for 90% of that time,
	// to allow for jitter.
	if again := f.reconcileUntilStable(); again <= 36*time.Minute || again > 37*time.Minute {
		t.Errorf("40 minutes before the next snapshot, the actor is requeued after %s", again)
	}
	for range 30 { // Several missed runs cause only one snapshot.
		f.now = f.now.Add(5 * time.Hour)
		f.reconcileUntilStable()
	}
	f.wantSnapshots("after several days", "a=available group-20261228-0220=available group-20261228-0720=available")
	if got := fmt.Sprint(slices.Collect(KeysToWake(f.View(), "n1", nil)), slices.Collect(KeysToWake(f.View(), "n2", nil))); got != "[group/g] []" {
		t.Errorf("woken actors: %s", got)
	}
}

// TestFailedScheduledSnapshotIsRetried checks that a failed scheduled snapshot stays visible until
// the retry, which comes before the next scheduled time.
func TestFailedScheduledSnapshotIsRetried(t *testing.T) {
	f := newFixture(t)
	f.now = time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)
	f.barrierErr = fmt.Errorf("node n2: did not finish within 500ms: %w", cairn.ErrTimeout)
	f.mustApply(&fsm.SetSchedule{Group: "g", Schedule: cairn.Schedule{When: "1d", Keep: "2"}})
	if again := f.reconcileUntilStable(); again != schedule.Retry*9/10 {
		t.Errorf("after a failure the actor is requeued after %s", again)
	}
	f.wantSnapshots("at first", "group-20261222-0120=error")
	f.now = f.now.Add(schedule.Retry)
	f.reconcileUntilStable()
	f.wantSnapshots("after the second failure", "group-20261222-0125=error")
	f.barrierErr, f.now = nil, f.now.Add(schedule.Retry)
	f.reconcileUntilStable()
	f.wantSnapshots("after the node recovered", "group-20261222-0130=available")
	f.mustApply(&fsm.SetNodeState{Node: "n2", State: cairn.NodeDown})
	f.now = f.now.Add(24 * time.Hour)
	if again := f.reconcileUntilStable(); again != schedule.Retry {
		t.Errorf("while a node is down the actor is requeued after %s", again)
	}
	f.wantSnapshots("while a node is down", "group-20261222-0130=available")
}

// TestRecordLimitStopsScheduleOfExternalUser uses a project that has no stored member.
func TestRecordLimitStopsScheduleOfExternalUser(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.CreateShare{Replicas: []fsm.Placement{{ID: "r-site", Pool: "n1/data"}}, Share: cairn.Share{
		ID: "site", Project: cairn.DefaultProject, Name: "site", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
	}})
	r := f.View().Replica("r-site")
	f.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
		Presence: cairn.Present, Size: r.Want.Size, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
	}})
	result := f.apply(fsm.Meta{At: 1, Actor: "user/oidc:ann", Creator: "oidc:ann"},
		&fsm.CreateGroup{Group: cairn.Group{ID: "external", Project: cairn.DefaultProject, Name: "web"}, Members: []cairn.ShareID{"site"}})
	if result.Err != nil {
		t.Fatal(result.Err)
	}
	f.mustApply(&fsm.ChangeQuota{Project: cairn.DefaultProject, Records: new(cairn.MakeOwnLimit(5))},
		&fsm.SetSchedule{Group: "external", Schedule: cairn.Schedule{When: "1h", Keep: "2"}})
	if outcome, err := f.newActor("n1").Reconcile(t.Context(), "external"); err != nil || !errors.Is(outcome.Blocked, cairn.ErrQuota) {
		t.Errorf("blocked by %v, %v; want ErrQuota", outcome.Blocked, err)
	}
}

func TestSnapshotsOfAWrongClockAreNotTheNewest(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.SetSchedule{Group: "g", Schedule: cairn.Schedule{When: "1h", Keep: "2"}},
		&fsm.UpdateGroup{ID: "g", Failover: new(cairn.GroupFailoverSnapshot)})
	for _, day := range []int{30, 31, 1} {
		f.now = time.Date(2026, 12, day, 1, 20, 0, 0, time.UTC)
		f.reconcileUntilStable()
	}
	f.wantSnapshots("after the correction", "group-20261201-0120=available group-20261231-0120=available")
	v := f.View()
	for s := range v.Members("g") {
		if target := v.Snapshot(v.GroupFailoverTarget(s)); target.CreatedAt != f.now.UnixNano() {
			t.Errorf("%s would fail over to %s", s.Name, target.Name)
		}
	}
}
