package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// crashScenarios lists the user requests that the crash sweeps run. Each starts with the converged
// shares a and b, where a has data and a snapshot.
var crashScenarios = []struct {
	name     string
	commands []fsm.Command
}{
	{"create", []fsm.Command{newCreateShareCommand("new")}},
	{"create from a snapshot", []fsm.Command{newCreateShareCommand("new", func(c *fsm.CreateShare) { c.Share.Source = "snap1" })}},
	{"manage", []fsm.Command{newCreateShareCommand("new", func(c *fsm.CreateShare) { c.Adopt, c.Task = "theirs", "task-1" })}},
	{"unmanage", []fsm.Command{&fsm.UnmanageShare{ID: "s-b", Task: "task-1", Release: "released"}}},
	{"delete", []fsm.Command{&fsm.DeleteShare{ID: "s-b"}}},
	{"delete during creation", []fsm.Command{newCreateShareCommand("new"), &fsm.DeleteShare{ID: "s-new"}}},
	{"extend", []fsm.Command{&fsm.ResizeShare{ID: "s-a", Size: 128 * mib, Task: "task-1"}}},
	{"shrink", []fsm.Command{&fsm.ResizeShare{ID: "s-a", Size: 8 * mib, Task: "task-1"}}},
	{"shrink refused", []fsm.Command{&fsm.ResizeShare{ID: "s-a", Size: 1, Task: "task-1"}}},
	{"snapshot and access", []fsm.Command{newSnapshotCommand("a", "snap2"), newAllowCommand("a", "", cairn.AccessRW)}},
	{"mount a snapshot", []fsm.Command{newAllowCommand("a", "snap1", cairn.AccessRO)}},
	{"delete a snapshot", []fsm.Command{&fsm.DeleteSnapshot{ID: "snap1"}}},
	{"revert", []fsm.Command{&fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"}}},
	{"manage an orphan", []fsm.Command{newManageOrphanCommand("lost")}},
	{"manage an orphan, and cancel", []fsm.Command{newManageOrphanCommand("lost"), &fsm.StopTask{Share: "s-lost", Task: "task-1"}}},
	{"manage an orphan that may have been a standby", []fsm.Command{newManageOrphanCommand("standby")}},
	{"delete an orphan", []fsm.Command{&fsm.DeleteOrphan{Share: newCreateShareCommand("lost").Share, Replica: newCreateShareCommand("lost").Replicas[0], Epoch: orphanEpoch}}},
}

const orphanEpoch = 7

func newManageOrphanCommand(name string) *fsm.CreateShare {
	return newCreateShareCommand(name, func(c *fsm.CreateShare) {
		c.Adopt, c.Task = "r-"+name, "task-1"
		c.Found = fsm.Found{Epoch: orphanEpoch, Snapshots: []fsm.FoundSnapshot{{ID: cairn.SnapshotID("old-" + name), Name: "monday"}}}
	})
}

// addOrphans creates two orphans on the pool. One has a sync point that differs from its live data.
func (f *fixture) addOrphans() {
	f.Helper()
	point := SyncPoint{Epoch: orphanEpoch, Seq: 1, At: time.UnixMilli(1)}.ID()
	for name, snapshots := range map[string][]cairn.SnapshotID{"lost": {"old-lost"}, "standby": {"old-standby", point}} {
		id := cairn.ReplicaID("r-" + name)
		if _, err := f.pool.Create(f.Context(), drivers.CreateSpec{ID: id, Epoch: orphanEpoch, Size: 64 * mib}); err != nil {
			f.Fatal(err)
		}
		for _, snap := range snapshots {
			f.writePoolFile(string(id)+"/data/x", "as of "+string(snap))
			if _, err := f.pool.CreateSnapshot(f.Context(), id, orphanEpoch, snap); err != nil {
				f.Fatal(err)
			}
		}
		f.writePoolFile(string(id)+"/data/x", "other data")
	}
	f.faults.points = 0
}

// TestCrashSweepOfScenarios crashes the process at a sample of the crash points of
// every scenario, or at all of them on request. There is a point before and after each call by the
// actor and each disk change by the pool. After a restart, the result must equal that of an
// undisturbed run byte for byte, with nothing left over.
func TestCrashSweepOfScenarios(t *testing.T) {
	t.Parallel()
	for _, sc := range crashScenarios {
		t.Run(sc.name, func(t *testing.T) {
			t.Parallel()
			begin := func() *fixture {
				f := newCrashFixture(t)
				if strings.Contains(sc.name, "orphan") {
					f.addOrphans()
				}
				return f
			}
			clean := begin()
			clean.applyAll(sc.commands)
			if err := clean.convergeAllReplicas(); err != nil {
				t.Fatal(err)
			}
			points, want := clean.faults.points, clean.dumpState()
			sweepCrashPoints(t, points, 3, func(at int) error {
				f := begin()
				defer func() { _ = f.pool.Close() }()
				f.faults.crashAt = at
				f.applyAll(sc.commands)
				_ = f.convergeAllReplicas()
				if !f.faults.dead {
					return errNotReached
				}
				f.restartProcess()
				if err := f.convergeAllReplicas(); err != nil {
					return err
				}
				if got := f.dumpState(); got != want {
					return fmt.Errorf("got\n%s\nwant\n%s", got, want)
				}
				return nil
			})
		})
	}
}

var errNotReached = errors.New("was not reached")

// sweepCrashPoints calls play once for each sampled crash point. It samples one point in
// sampleEvery, unless a full sweep is requested.
func sweepCrashPoints(t *testing.T, points, sampleEvery int, play func(at int) error) {
	t.Helper()
	seed, every, covered := testseed.Get(t), drivertest.SweepSampleInterval(t, sampleEvery), 0
	t.Logf("seed %d, one crash point in %d", seed, every)
	r := rand.New(rand.NewPCG(seed, 0))
	for at := 1; at <= points; at++ {
		if r.IntN(every) != 0 {
			continue
		}
		covered++
		if err := play(at); err != nil {
			t.Fatalf("crash at point %d of %d: %v", at, points, err)
		}
	}
	t.Logf("crash points covered: %d of %d", covered, points)
}

func newCrashFixture(t *testing.T) *fixture {
	t.Helper()
	f := newOfflineFixture(t)
	if err := os.Mkdir(filepath.Join(f.path, "theirs"), 0o755); err != nil {
		t.Fatal(err)
	}
	f.writePoolFile("theirs/x", "theirs")
	f.requestShare("a")
	f.requestShare("b")
	f.reconcileShareUntilStable("a")
	f.reconcileShareUntilStable("b")
	f.writePoolFile("r-a/data/x", "one")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.writePoolFile("r-a/data/x", "two")
	f.faults.points = 0
	return f
}

func (f *fixture) writePoolFile(name, text string) {
	f.Helper()
	if err := replaceFile(filepath.Join(f.path, name), []byte(text), 0o644); err != nil {
		f.Fatal(err)
	}
}

// replaceFile is os.WriteFile with a new inode, as the WebDAV server writes. Snapshots may link to
// the old one.
func replaceFile(path string, data []byte, mode os.FileMode) error {
	if err := os.WriteFile(path+".new", data, mode); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func (f *fixture) applyAll(commands []fsm.Command) {
	f.Helper()
	for _, c := range commands {
		f.mustApply(f.T, c)
	}
}

// convergeAllReplicas does what a starting node does: it reconciles every replica and orphan on the
// pool until nothing changes.
func (f *fixture) convergeAllReplicas() error {
	objects, err := f.pool.List(context.Background())
	if err != nil {
		return err
	}
	ids := Orphans(f.View(), objects)
	for row := range f.View().ReplicasOn(node1) {
		ids = append(ids, row.ID)
	}
	slices.Sort(ids)
	for _, id := range ids {
		if err := reconcileUntilStable(context.Background(), f.actor, f.testState, id); err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
	}
	return nil
}

// dumpState renders the relevant rows, the exports, and the pool's files. It omits the content of
// Cairn's tag files, which count attempts.
func (f *fixture) dumpState() string {
	f.Helper()
	var b strings.Builder
	v := f.View()
	for s := range v.Shares("") {
		row := v.Replica(s.Active)
		fmt.Fprintf(&b, "share %s %s size=%d fault=%q settled=%t presence=%s found=%d\n",
			s.Name, s.Status, s.Size, s.Fault.Code, row.Settled(), row.Have.Presence, row.Have.Size)
		if task := v.Task(s.ID); task != nil {
			fmt.Fprintf(&b, "  task %s %s %s\n", task.Kind, task.State, task.Fault.Code)
		}
		for i := range v.InstancesOn(row.ID) {
			fmt.Fprintf(&b, "  snapshot %s %s have=%s mounted=%t\n", i.Snapshot, v.Snapshot(i.Snapshot).Status, i.Have, len(i.Locations) > 0)
		}
	}
	fmt.Fprintf(&b, "promised %d\n", v.Provisioned(poolOne))
	list, err := f.exporter.Exports(context.Background())
	if err != nil {
		f.Fatal(err)
	}
	for _, spec := range list {
		fmt.Fprintf(&b, "served %s %s size=%d rules=%d\n", spec.ID.Replica, spec.ID.Snapshot, spec.Size, len(spec.Rules))
	}
	fmt.Fprintf(&b, "objects %s\n", describeObjects(f.T, f.pool))
	err = filepath.WalkDir(f.path, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(f.path, path)
		if strings.HasPrefix(d.Name(), "spare-") { // The pool's spare trees are a cache.
			return fs.SkipDir
		}
		text := ""
		if d.Type().IsRegular() && !strings.HasPrefix(d.Name(), ".cairn") {
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			text = string(data)
		}
		// Skip the temporary tag file. A crash leaves at most one, and the next tag update replaces
		// it.
		if d.Name() != ".cairn-replica.tmp" {
			fmt.Fprintf(&b, "%s %s %q\n", d.Type(), name, text)
		}
		return nil
	})
	if err != nil {
		f.Fatal(err)
	}
	return b.String()
}
