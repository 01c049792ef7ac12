package replica

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

// copyingPool is a pool whose reverts are full copies of 1 MiB.
type copyingPool struct {
	memoryDir
	free *int64
}

func (p copyingPool) CheckCopy(_ context.Context, bytes int64) error {
	if bytes > *p.free {
		return cairn.ErrNoSpace
	}
	return nil
}

func (p copyingPool) RevertSize(context.Context, cairn.ReplicaID, cairn.SnapshotID) (int64, error) {
	return mib, nil
}

// tightFleet has two nodes with copying pools. A test can fill a pool, or fail a step on node-2.
type tightFleet struct {
	*fleet
	free   map[cairn.NodeID]*int64
	broken map[string]error // by step
}

func newTightFleet(t *testing.T) *tightFleet {
	f := &tightFleet{free: map[cairn.NodeID]*int64{"node-1": new(int64(mib)), "node-2": new(int64(mib))}, broken: map[string]error{}}
	step := func(m *member) func(context.Context, string, func() error) error {
		return func(ctx context.Context, name string, change func() error) error {
			switch {
			case name == "revert" && *f.free[m.id] < mib:
				return fmt.Errorf("copy: %w", cairn.ErrNoSpace)
			case m.id == "node-2" && f.broken[name] != nil:
				return f.broken[name]
			}
			return m.step(ctx, name, change)
		}
	}
	f.fleet = newFleetOn(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&memoryPool{}), func(m *member) drivers.Pool {
		m.disk.aside, m.exporter.do = true, step(m)
		return copyingPool{memoryDir{&memoryPool{memory: m.disk, loose: true, do: step(m)}}, f.free[m.id]}
	})
	return f
}

// expectFailed checks that the task has failed, and that node-1 serves the data.
func (f *tightFleet) expectFailed(words, data string) {
	f.Helper()
	if task := f.View().Task(fleetShare); task.State != cairn.TaskFailed || !strings.Contains(task.Fault.Message, words) {
		f.Errorf("task %+v; want it failed with %q", task, words)
	}
	if f.served() != f.nodes["node-1"] || f.data("r1") != data || len(f.kept()) > 0 {
		f.Errorf("served: %t, with %q; diverged: %v", f.served() != nil, f.data("r1"), f.kept())
	}
}

func TestPromotionWithoutSpaceIsCalledOff(t *testing.T) {
	f := newTightFleet(t)
	*f.free["node-2"] = 0
	f.wait()
	if obstacle := f.ask("r2").Obstacle; obstacle != "" {
		t.Errorf("a standby that needs no copy reports %q", obstacle)
	}
	f.write("data")
	f.wait()
	if obstacle := f.ask("r2").Obstacle; !strings.Contains(obstacle, "needs 1MiB of free space") {
		t.Errorf("obstacle %q", obstacle)
	}
	f.must(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
	f.settle()
	f.expectFailed("no space left; nothing was changed", "data")
	if epoch := f.View().Replica("r1").Epoch; epoch != 1 {
		t.Errorf("the roles have changed: epoch %d", epoch)
	}
	*f.free["node-2"] = mib
	if obstacle := f.ask("r2").Obstacle; obstacle != "" {
		t.Errorf("with enough space the standby reports %q", obstacle)
	}
	f.promote("r2")
	f.expect("r2", cairn.ReplicaActive, "data")
}

func TestPromotionIsRolledBack(t *testing.T) {
	stop := func(f *tightFleet) { f.must(f, &fsm.StopTask{Share: fleetShare, Task: "t", Overdue: 1}) }
	for name, c := range map[string]struct {
		step string // fails on the target after the roles have changed
		then func(*tightFleet)
		data string
	}{
		"the target cannot record its epoch": {"abandon", stop, "data"},
		"the target dies":                    {"abandon", func(f *tightFleet) { f.down("node-2") }, "data"},
		"the target cannot export":           {"export", stop, "data"},
		"the target had writes before its export failed": {"export", func(f *tightFleet) {
			f.nodes["node-2"].store("r2", "newer")
			stop(f)
		}, "newer"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTightFleet(t)
			f.write("data")
			f.must(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
			for range 10 {
				if f.pass(f.nodes["node-1"]); f.View().Share(fleetShare).Active == "r1" {
					f.pass(f.nodes["node-2"])
				}
			}
			f.broken[c.step] = errMemory
			f.settle()
			if f.served() != nil || f.View().Share(fleetShare).Active != "r2" {
				t.Fatal("the promotion is not stuck after the change of roles")
			}
			c.then(f)
			f.settle()
			f.expectFailed("node n1 serves it again", c.data)
			clear(f.broken)
			f.up("node-2")
			f.wait()
			f.promote("r2")
			f.expect("r2", cairn.ReplicaActive, c.data)
		})
	}
}

// A real dir pool on a file system that holds the data once, but not twice.
func TestStandbyOnASmallDiskReportsAnObstacle(t *testing.T) {
	inMounts(t, func(t *testing.T) {
		base := scratch(t)
		small := filepath.Join(base, "node-2")
		ok(t, os.Mkdir(small, 0o700))
		ok(t, syscall.Mount("tmpfs", small, "tmpfs", 0, "size=32m"))
		t.Cleanup(func() { ok(t, syscall.Unmount(small, syscall.MNT_DETACH)) })
		f := newFleetOn(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&dir.Pool{}), func(m *member) drivers.Pool {
			pool, err := dir.Open(t.Context(), dir.Config{
				Path: filepath.Join(base, string(m.id)), PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler),
			})
			ok(t, err)
			t.Cleanup(func() { _ = pool.Close() })
			return pool
		})
		ok(t, os.WriteFile(filepath.Join(base, "node-1/r1/data/x"), bytes.Repeat([]byte{1}, 20<<20), 0o644))
		f.wait()
		if obstacle := f.ask("r2").Obstacle; !strings.Contains(obstacle, "of free space") {
			t.Errorf("obstacle %q", obstacle)
		}
		f.must(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
		f.settle()
		if task := f.View().Task(fleetShare); task.Fault.Code != cairn.FaultNoSpace || task.Running() || f.served() != f.nodes["node-1"] {
			t.Errorf("task %+v; served: %t", task, f.served() != nil)
		}
	})
}

func TestRevertWithoutSpaceIsAborted(t *testing.T) {
	f := newTightFleet(t)
	f.must(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.settle()
	f.write("newer")
	*f.free["node-1"] = 0
	f.must(t, &fsm.RevertShare{ID: fleetShare, Snapshot: "p1", Task: "t"})
	f.settle()
	f.expectFailed("needs 1MiB of free space", "newer")
}
