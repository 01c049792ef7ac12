package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

// drillFleet is a fleet of two nodes with dir pools. r1 is active and r2 is its standby.
type drillFleet struct {
	*fleet
	standby        *fleetNode
	woken          []string
	clientRequests int // Number of requests by the drill client.
}

func newDrillFleet(t *testing.T) *drillFleet {
	t.Helper()
	base := scratchDir(t)
	var mu sync.Mutex
	f := &drillFleet{}
	f.fleet = newFleetWithPools(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
		path := filepath.Join(base, string(m.id))
		mustSucceed(t, os.MkdirAll(path, 0o700))
		step := func(name string, do func() error) error {
			mu.Lock()
			defer mu.Unlock()
			return m.applyChangeUnlessCrashed(t.Context(), name, do)
		}
		if m.pool != nil { // Close the pool of the previous process.
			_ = m.pool.(*dir.Pool).Close()
		}
		pool, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Step: step})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = pool.Close() })
		return pool
	})
	f.standby = f.nodes["node-2"]
	f.writeFile("file", "one")
	f.writeFile("sub/other", "two")
	f.advanceOneSyncInterval()
	return f
}

// writeFile writes a file to the active replica.
func (f *drillFleet) writeFile(name, text string) {
	f.Helper()
	object, err := f.nodes["node-1"].pool.Stat(f.Context(), "r1")
	mustSucceed(f, err)
	path := filepath.Join(object.Root, name)
	mustSucceed(f, os.MkdirAll(filepath.Dir(path), 0o755))
	mustSucceed(f, replaceFile(path, []byte(text), 0o600))
}

// newDriller returns a Driller for the standby's node. Its client checks the clone's export and
// access rules.
func (f *drillFleet) newDriller() *Driller {
	return &Driller{
		Actor: f.standby.actor,
		Wake:  func(key actors.Key) { f.woken = append(f.woken, key.ID) },
		Source: func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error) {
			return f.nodes[node].actor.Content(ctx, id, snap)
		},
		Clients: map[cairn.Protocol]DrillClient{cairn.ProtocolWebDAV: {Reach: f.accessClone}},
	}
}

func (f *drillFleet) accessClone(_ context.Context, url, user, password string) error {
	f.clientRequests++
	for id, spec := range f.standby.exporter.specs {
		guard := &Guard{Node: f.standby.id, Viewer: f.testState, LeaseValid: func() bool { return true }}
		if !strings.HasPrefix(url, "memory://"+string(spec.Share)) {
			continue
		}
		if rule := spec.Rules[0]; rule.Who != user || !rule.Secret.Matches(password) || !spec.ReadOnly {
			return fmt.Errorf("rule %+v of %v", rule, id)
		}
		_, err := os.ReadFile(filepath.Join(spec.Root, "file"))
		return errors.Join(guard.Check(id.Replica, spec.Epoch), err)
	}
	return fmt.Errorf("nothing is served at %s", url)
}

// expectDrillCleanedUp fails the test if the standby's node has any object other than r2, or any
// export or pin.
func (f *drillFleet) expectDrillCleanedUp() {
	f.Helper()
	objects, err := f.standby.pool.List(f.Context())
	mustSucceed(f, err)
	if len(objects) != 1 || objects[0].ID != "r2" || len(f.standby.exporter.specs) != 0 || f.standby.actor.drillClone != "" || len(f.standby.actor.pins) != 0 {
		f.Errorf("left behind: %+v, exports %v", objects, slices.Collect(maps.Keys(f.standby.exporter.specs)))
	}
}

func TestFailoverDrillLeavesStandbyUnchanged(t *testing.T) {
	f := newDrillFleet(t)
	before, err := f.standby.pool.Stat(t.Context(), "r2")
	mustSucceed(t, err)
	digest := f.View().Digest()
	got, err := f.newDriller().Drill(t.Context(), "r2")
	mustSucceed(t, err)
	if got.Content != got.Source || got.Content.Files != 2 || got.Content.Bytes != 6 || f.clientRequests != 1 || got.Snapshot == "" {
		t.Errorf("Drill() = %+v with %d client requests, want equal digests of 2 files and 1 request", got, f.clientRequests)
	}
	if got.Cloned <= 0 || got.Exported < got.Cloned || got.Answered < got.Exported || got.Lag < 0 || got.Behind != 0 {
		t.Errorf("cloned after %s, exported after %s, answered after %s, lag %s, behind %d", got.Cloned, got.Exported, got.Answered, got.Lag, got.Behind)
	}
	f.expectDrillCleanedUp()
	after, err := f.standby.pool.Stat(t.Context(), "r2")
	mustSucceed(t, err)
	if fmt.Sprint(before) != fmt.Sprint(after) || f.View().Digest() != digest {
		t.Errorf("the standby was changed: %+v, then %+v", before, after)
	}
}

// If the drill client has addresses, the clone's rules grant access by address and have no
// password.
func TestFailoverDrillGrantsAccessByAddress(t *testing.T) {
	f := newDrillFleet(t)
	d := f.newDriller()
	var seen []drivers.ExportSpec
	d.Clients[cairn.ProtocolWebDAV] = DrillClient{From: []string{"10.0.0.2", "fd00::2"}, Reach: func(context.Context, string, string, string) error {
		seen = slices.Collect(maps.Values(f.standby.exporter.specs))
		return nil
	}}
	_, err := d.Drill(t.Context(), "r2")
	mustSucceed(t, err)
	var who []string
	for _, spec := range seen {
		for _, rule := range spec.Rules {
			who = append(who, fmt.Sprintf("%s %s %s %s %t", rule.Kind, rule.Who, rule.Level, rule.State, rule.Secret.Hash == nil))
		}
		if !spec.ReadOnly || spec.Fenced || spec.Address.IsValid() {
			t.Errorf("%+v", spec)
		}
	}
	if want := []string{"ip 10.0.0.2 ro active true", "ip fd00::2 ro active true"}; !slices.Equal(who, want) {
		t.Errorf("rules are %q, want %q", who, want)
	}
	f.expectDrillCleanedUp()
}

// A drill detects a standby whose data differs from the active replica's.
func TestFailoverDrillDetectsDifferingData(t *testing.T) {
	for name, damage := range map[string]func(root string) error{
		"content":    func(root string) error { return os.WriteFile(filepath.Join(root, "file"), []byte("0ne"), 0o600) },
		"name":       func(root string) error { return os.Rename(filepath.Join(root, "file"), filepath.Join(root, "File")) },
		"permission": func(root string) error { return os.Chmod(filepath.Join(root, "file"), 0o640) },
		"missing":    func(root string) error { return os.RemoveAll(filepath.Join(root, "sub")) },
		"link":       func(root string) error { return os.Symlink("file", filepath.Join(root, "link")) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newDrillFleet(t)
			object, err := f.standby.pool.Stat(t.Context(), "r2")
			mustSucceed(t, err)
			for _, snap := range object.Snapshots {
				mustSucceed(t, damage(snap.Root))
			}
			d := f.newDriller()
			d.Clients[cairn.ProtocolWebDAV] = DrillClient{Reach: func(context.Context, string, string, string) error { return nil }}
			got, err := d.Drill(t.Context(), "r2")
			mustSucceed(t, err)
			if got.Content == got.Source {
				t.Error("not noticed")
			}
			f.expectDrillCleanedUp()
			if row := f.View().Replica("r2"); row.State != cairn.ReplicaOutOfSync || row.Have.Fault.Code != cairn.FaultCorrupt {
				t.Errorf("the standby is %s with fault %+v", row.State, row.Have.Fault)
			}
		})
	}
}

func TestFailoverDrillReportsCauseOfFailure(t *testing.T) {
	for _, c := range []struct {
		name    string
		arrange func(f *drillFleet, d *Driller)
		want    error
		words   string
	}{
		{"out of sync", func(f *drillFleet, _ *Driller) { f.markOutOfSync() }, cairn.ErrPrecondition, "is out_of_sync"},
		{"active down", func(f *drillFleet, _ *Driller) {
			f.mustApply(f, &fsm.SetNodeState{Node: "node-1", State: cairn.NodeDown})
		}, cairn.ErrPrecondition, "is down"},
		{"busy", func(f *drillFleet, d *Driller) { f.standby.actor.drillClone = newDrillCloneID("r9") }, cairn.ErrBusy, "already running a drill"},
		{"protocol", func(f *drillFleet, _ *Driller) { delete(f.standby.actor.exportTables(), cairn.ProtocolWebDAV) }, cairn.ErrNotSupported, "webdav"},
		{"source", func(_ *drillFleet, d *Driller) {
			d.Source = func(context.Context, cairn.NodeID, cairn.ReplicaID, cairn.SnapshotID) (Content, error) {
				return Content{}, cairn.ErrUnavailable
			}
		}, cairn.ErrUnavailable, "read the active replica"},
		{"client", func(_ *drillFleet, d *Driller) {
			d.Clients[cairn.ProtocolWebDAV] = DrillClient{Reach: func(context.Context, string, string, string) error { return cairn.ErrTimeout }}
		}, cairn.ErrTimeout, "as a client"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newDrillFleet(t)
			d := f.newDriller()
			c.arrange(f, d)
			_, err := d.Drill(t.Context(), "r2")
			if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.words) || strings.Contains(err.Error(), "\n") {
				t.Errorf("%v", err)
			}
			f.standby.actor.drillClone = ""
			f.expectDrillCleanedUp()
		})
	}
}

// TestFailoverDrillComparesDataWithoutClient checks that a drill still compares the contents if the
// protocol has no drill client.
func TestFailoverDrillComparesDataWithoutClient(t *testing.T) {
	f := newDrillFleet(t)
	d := f.newDriller()
	clear(d.Clients)
	got, err := d.Drill(t.Context(), "r2")
	if err != nil || got.Answered >= 0 || got.Content != got.Source || got.Content.Files == 0 {
		t.Errorf("%+v, %v", got, err)
	}
	f.expectDrillCleanedUp()
}

// markOutOfSync reports the standby as out of sync.
func (f *drillFleet) markOutOfSync() {
	row := f.View().Replica("r2")
	have := row.Have
	have.InSync = false
	f.mustApply(f, &fsm.ReportReplica{Node: "node-2", Replica: "r2", Generation: row.Generation, Epoch: row.Epoch, Have: have})
}

// Replication continues during a drill, and neither node prunes the sync point that is being read.
func TestReplicationContinuesDuringFailoverDrill(t *testing.T) {
	f := newDrillFleet(t)
	d := f.newDriller()
	read := d.Source
	d.Source = func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error) {
		// Pin the snapshot against pruning, as the real Actor.Content does.
		release := f.nodes[node].actor.pinSnapshot(id, snap)
		defer release()
		for i := range 3 {
			f.writeFile("file", fmt.Sprint("later ", i))
			f.advanceOneSyncInterval()
		}
		return read(ctx, node, id, snap)
	}
	got, err := d.Drill(t.Context(), "r2")
	mustSucceed(t, err)
	if got.Content != got.Source {
		t.Errorf("%+v", got)
	}
	f.writeFile("file", "last")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectDrillCleanedUp()
	for _, m := range f.nodes {
		for r := range f.View().ReplicasOn(m.id) {
			object, err := m.pool.Stat(t.Context(), r.ID)
			mustSucceed(t, err)
			if slices.ContainsFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == got.Snapshot }) {
				t.Errorf("%s still has %s", r.ID, got.Snapshot)
			}
		}
	}
}

// TestFailoverDrillCloneIsDeletedAfterCrash crashes the standby's process at every step of a drill.
// After a restart, the node must delete the clone and nothing else.
func TestFailoverDrillCloneIsDeletedAfterCrash(t *testing.T) {
	f := newDrillFleet(t)
	left := 0
	for at := 1; ; at++ {
		f.standby.stepsUntilCrash = at
		_, err := f.newDriller().Drill(t.Context(), "r2")
		if !f.standby.hasCrashed {
			mustSucceed(t, err)
			break
		}
		if err == nil {
			t.Fatalf("step %d: Drill succeeded although the process crashed", at)
		}
		f.restartNode(f.standby)
		if objects, err := f.standby.pool.List(t.Context()); err == nil && len(objects) > 1 {
			left++
		}
		f.runSweeper()
		f.expectDrillCleanedUp()
		if t.Failed() {
			t.Fatalf("step %d", at)
		}
	}
	if left == 0 {
		t.Error("no crash left a clone behind, so the crash points miss the drill")
	}
	f.standby.stepsUntilCrash = 0
	got, err := f.newDriller().Drill(t.Context(), "r2")
	if mustSucceed(t, err); got.Content != got.Source {
		t.Errorf("%+v", got)
	}
	f.reconcileAllUntilStable()
	f.expectStandbyInSync()
}

func (f *drillFleet) expectStandbyInSync() {
	f.Helper()
	if row := f.View().Replica("r2"); row.State != cairn.ReplicaInSync || !row.Have.Fault.Healthy() {
		f.Errorf("r2 is %s, %q", row.State, row.Have.Fault.Message)
	}
}

// runSweeper runs the sweeper of the standby's pool and the actors that it wakes.
func (f *drillFleet) runSweeper() {
	f.Helper()
	var woken []string
	sweeper := &Sweeper{Actor: f.standby.actor, Wake: func(key actors.Key) { woken = append(woken, key.ID) }}
	_, err := sweeper.Reconcile(f.Context(), string(cairn.MakePoolID(f.standby.id, "data")))
	mustSucceed(f, err)
	for _, id := range woken {
		_, err := f.standby.actor.Reconcile(f.Context(), id)
		mustSucceed(f, err)
	}
}

// The orphan sweeper must not delete the clone of a running failover drill. If the drill cannot
// delete its clone, the replica actor does.
func TestCloneIsKeptUntilFailoverDrillEnds(t *testing.T) {
	f := newDrillFleet(t)
	d := f.newDriller()
	reach := d.Clients[cairn.ProtocolWebDAV].Reach
	d.Clients[cairn.ProtocolWebDAV] = DrillClient{Reach: func(ctx context.Context, url, user, password string) error {
		f.runSweeper()
		f.standby.exporter.do = func(_ context.Context, name string, change func() error) error {
			if name == "unexport" {
				return errMemory
			}
			return change()
		}
		return reach(ctx, url, user, password)
	}}
	if _, err := d.Drill(t.Context(), "r2"); !errors.Is(err, errMemory) {
		t.Fatal(err)
	}
	f.standby.exporter.do = f.standby.applyChangeUnlessCrashed
	if len(f.woken) != 1 || len(f.standby.exporter.specs) != 1 {
		t.Fatalf("woken %v, served %v", f.woken, f.standby.exporter.specs)
	}
	_, err := f.standby.actor.Reconcile(t.Context(), f.woken[0])
	mustSucceed(t, err)
	f.expectDrillCleanedUp()
}
