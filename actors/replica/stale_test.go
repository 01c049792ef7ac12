package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// behind is a node that has an old view of its own, and an answer, or none, from the leader. It applies what that answer waits for, and then
// nothing more.
type behind struct {
	*state
	old      *fsm.View
	noQuorum bool
}

func (b *behind) View() *fsm.View {
	if b.old != nil {
		return b.old
	}
	return b.state.View()
}

func (b *behind) ReadView(ctx context.Context) (*fsm.View, error) {
	if b.noQuorum {
		return nil, fmt.Errorf("no leader: %w", cairn.ErrUnavailable)
	}
	view, err := b.state.ReadView(ctx)
	if b.old != nil {
		b.old = view
	}
	return view, err
}

func newFixtureBehind(t *testing.T) (*fixture, *behind) {
	f := newQuietFixture(t)
	b := &behind{state: f.state}
	f.cfg.Viewer = b
	f.start()
	return f, b
}

func TestOldViewCannotRepeatARevert(t *testing.T) {
	f, b := newFixtureBehind(t)
	f.create("a")
	f.settle("a")
	f.must(t, snapshotOf("a", "snap1"))
	f.settle("a")
	f.must(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	ok(t, f.pass("a")) // the check phase
	old := f.View()
	f.settle("a")
	written := filepath.Join(f.path, "r-a", "data", "x")
	if err := os.WriteFile(written, []byte("acknowledged"), 0o644); err != nil {
		t.Fatal(err)
	}
	f.restart()
	b.old = old // the node is up again and has not caught up with the log
	_ = f.pass("a")
	if _, err := os.Stat(written); err != nil {
		t.Fatalf("what was written after the revert is gone: %v", err)
	}
	f.restart()
	b.old, b.noQuorum = old, true
	if err := f.pass("a"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Fatalf("pass without a leader: %v", err)
	}
	if _, err := os.Stat(written); err != nil {
		t.Fatalf("what was written after the revert is gone: %v", err)
	}
}

func TestOldViewCannotMakeWhatIsDeleted(t *testing.T) {
	f, b := newFixtureBehind(t)
	f.create("a")
	old := f.View()
	f.settle("a")
	f.must(t, &fsm.DeleteShare{ID: "s-a"})
	f.settle("a")
	f.restart()
	b.old = old
	if err := f.pass("a"); err != nil {
		t.Fatal(err)
	}
	if got := objects(t, f.pool); got != "" {
		t.Errorf("objects %q of a share that is gone", got)
	}
}

// TestWithoutQuorumWhatThereIsGoesOnBeingServed: by the process that has seen what is wanted, and not by one that starts then.
func TestWithoutQuorumWhatThereIsGoesOnBeingServed(t *testing.T) {
	f, b := newFixtureBehind(t)
	f.create("a")
	f.settle("a")
	f.create("b")
	b.noQuorum = true
	if err := f.exporter.Unexport(t.Context(), drivers.ExportID{Replica: "r-a"}); err != nil {
		t.Fatal(err)
	}
	f.actor.served[cairn.ProtocolWebDAV].doubt()
	if err := f.pass("a"); err != nil {
		t.Error(err)
	}
	f.serves("r-a")
	if err := f.pass("b"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("pass: %v, want unavailable", err)
	}
	if got := objects(t, f.pool); got != "r-a" {
		t.Errorf("objects %q, want nothing new", got)
	}
	f.restart()
	if err := f.pass("a"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("first pass of a process: %v, want unavailable", err)
	}
	f.serves()
}

// serves holds what is exported against what is expected.
func (f *fixture) serves(want ...cairn.ReplicaID) {
	f.Helper()
	list, err := f.exporter.Exports(f.Context())
	var got []cairn.ReplicaID
	for _, spec := range list {
		got = append(got, spec.ID.Replica)
	}
	if err != nil || !slices.Equal(got, want) {
		f.Errorf("exports of %v, %v; want those of %v", got, err, want)
	}
}

// TestStartServesNothingByAnOldView: an active replica has been sealed for a promotion, and its node has told so, when the process is started
// again, with a state from before. What clients wrote there now would be in no sync point that is fetched.
func TestStartServesNothingByAnOldView(t *testing.T) {
	for _, policy := range []cairn.FailoverPolicy{cairn.FailoverAuto, cairn.FailoverManual} {
		t.Run(string(policy), func(t *testing.T) {
			f := newFleet(t, 2, policy)
			active := f.nodes[node1]
			active.pool = memoryDir{&memoryPool{memory: active.disk, loose: true, do: active.step}}
			active.actor.cfg.Pools[cairn.MakePoolID(node1, "data")] = active.pool
			f.wait()
			old := f.View()
			f.must(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
			for f.View().Replica("r1").Have.Sealed == "" {
				f.pass(active)
			}
			f.open = func(*member) drivers.Pool { return active.pool }
			f.restart(active)
			active.viewer.old = old
			f.pass(active)
			if m := f.served(); m != nil {
				t.Fatalf("%s lets clients write while the other one takes over", m.id)
			}
			f.settle()
			if m := f.served(); m == nil || m.id != "node-2" {
				t.Errorf("%+v serves after the promotion, want node-2", m)
			}
		})
	}
}

func TestStaleReportIsReadAgainAtOnce(t *testing.T) {
	f := newQuietFixture(t)
	f.create("a")
	f.settle("a")
	f.must(t, snapshotOf("a", "snap1"))
	f.rig.before = func(_ context.Context, call string) error {
		if call == "snapshot" {
			f.must(t, allow("a", "", cairn.AccessRW)) // raises the generation under the pass
		}
		return nil
	}
	f.reports = 0
	if err := f.pass("a"); err != nil {
		t.Fatal(err)
	}
	if f.reports != 2 || f.View().Rule("rule-a").State != cairn.RuleActive || !f.row("a").Settled() {
		t.Errorf("%d reports, rule %s, row %+v; want the refused one and one that settles all", f.reports, f.View().Rule("rule-a").State, f.row("a"))
	}
}

func TestWantThatNeverStopsChangingEndsThePass(t *testing.T) {
	f := newQuietFixture(t)
	f.create("a")
	f.settle("a")
	f.must(t, allow("a", "", cairn.AccessRW))
	level := cairn.AccessRW
	f.rig.before = func(_ context.Context, call string) error {
		if call == "report" {
			level = map[cairn.AccessLevel]cairn.AccessLevel{cairn.AccessRW: cairn.AccessRO, cairn.AccessRO: cairn.AccessRW}[level]
			f.must(t, &fsm.SetAccess{Share: "s-a", Rules: []cairn.AccessRule{allow("a", "", level).Rule}})
		}
		return nil
	}
	if err := f.pass("a"); !errors.Is(err, cairn.ErrStale) {
		t.Fatalf("pass: %v, want stale", err)
	}
	f.rig.before = nil
	f.settle("a")
}

func TestShareStaysUnexportedUntilTheRevertIsReported(t *testing.T) {
	f := newQuietFixture(t)
	f.create("a")
	f.settle("a")
	f.must(t, snapshotOf("a", "snap1"))
	f.settle("a")
	f.write("r-a/data/x", "later")
	f.must(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	ok(t, f.pass("a")) // the check phase
	reverts := 0
	f.rig.before = func(ctx context.Context, call string) error {
		switch call {
		case "revert":
			reverts++
		case "report":
			return fmt.Errorf("no leader: %w", cairn.ErrUnavailable)
		case "export":
			t.Error("exported before the state machine knew of the revert")
		}
		return nil
	}
	for range 2 {
		if err := f.pass("a"); !errors.Is(err, cairn.ErrUnavailable) {
			t.Fatalf("pass: %v", err)
		}
	}
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 0 || reverts != 1 {
		t.Fatalf("%d reverts, exports %+v; want one, since nothing has changed after it, and nothing exported", reverts, list)
	}
	f.rig.before = nil
	f.settle("a")
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 1 {
		t.Errorf("exports %+v after the report", list)
	}
}

func TestRevertIsNotReportedWhenTheExporterKeepsServing(t *testing.T) {
	f := newQuietFixture(t)
	f.create("a")
	f.settle("a")
	f.must(t, snapshotOf("a", "snap1"))
	f.settle("a")
	f.must(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	f.rig.before = failing("unexport", errors.New("device or resource busy"))
	if err := f.pass("a"); err == nil {
		t.Fatal("pass found nothing wrong")
	}
	if task := f.View().Task("s-a"); task.State != cairn.TaskFailed || f.row("a").Want.Revert != "" {
		t.Errorf("task %+v: want it failed in the check phase", task)
	}
}
