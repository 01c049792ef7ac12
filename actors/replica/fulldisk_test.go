package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/fsm"
)

// TestFullDiskSweepRecoversAtEveryStep fills the pool's disk at each step of every scenario. Shares
// that the scenario does not unexport must stay exported, and unfinished work must report a fault.
// Once space is free, the same process must reach the result of an undisturbed run.
func TestFullDiskSweepRecoversAtEveryStep(t *testing.T) {
	t.Parallel()
	for _, sc := range crashScenarios {
		t.Run(sc.name, func(t *testing.T) {
			t.Parallel()
			start := func(fullAt int) *fixture {
				f := newCrashFixture(t)
				if strings.Contains(sc.name, "orphan") {
					f.addOrphans()
				}
				f.faults.disk.FillAt(fullAt)
				f.applyAll(sc.commands)
				return f
			}
			clean := start(0)
			mustSucceed(t, clean.convergeAllReplicas())
			steps, _ := clean.faults.disk.Steps()
			want := clean.dumpState()
			sweepCrashPoints(t, steps, 3, func(at int) error {
				f := start(at)
				defer func() { _ = f.pool.Close() }()
				stuck := f.convergeAllReplicas()
				_, step := f.faults.disk.Steps()
				if step == "" {
					return errNotReached
				}
				if stuck != nil && !f.reportsNoSpace() {
					return fmt.Errorf("%s: no fault reports the full disk: %w", step, stuck)
				}
				if err := f.checkAvailableSharesExported(); err != nil {
					return fmt.Errorf("%s: %w", step, err)
				}
				f.faults.disk.FillAt(0)
				if task := f.View().Task("s-a"); task != nil && task.Kind == cairn.TaskRevert && task.State == cairn.TaskFailed {
					if data, err := os.ReadFile(filepath.Join(f.path, "r-a/data/x")); string(data) != "two" || task.Fault.Code != cairn.FaultNoSpace {
						return errors.Join(fmt.Errorf("%s: the revert failed with %+v, and the data is %q", step, task.Fault, data), err)
					}
					f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: task.Snapshot, Task: "again"})
				}
				if err := f.convergeAllReplicas(); err != nil {
					return fmt.Errorf("%s: %w", step, err)
				}
				if got := f.dumpState(); got != want {
					return fmt.Errorf("%s: got\n%s\nwant\n%s", step, got, want)
				}
				return nil
			})
		})
	}
}

func (f *fixture) reportsNoSpace() bool {
	for row := range f.View().ReplicasOn(node1) {
		if row.Have.Fault.Code == cairn.FaultNoSpace {
			return true
		}
		for instance := range f.View().InstancesOn(row.ID) {
			if instance.Fault.Code == cairn.FaultNoSpace {
				return true
			}
		}
	}
	return false
}

// checkAvailableSharesExported returns an error unless every available share that is not being
// reverted is exported.
func (f *fixture) checkAvailableSharesExported() error {
	exports, err := f.exporter.Exports(context.Background())
	served := make(map[drivers.ExportID]bool)
	for _, spec := range exports {
		served[spec.ID] = true
	}
	for share := range f.View().Shares("") {
		want := f.View().Replica(share.Active).Want
		if share.Status == cairn.StatusAvailable && want.Presence == cairn.Present && want.Revert == "" && !served[drivers.ExportID{Replica: share.Active}] {
			err = errors.Join(err, fmt.Errorf("share %s is not served", share.Name))
		}
	}
	return err
}

// dirFleet is an active replica r1 and a standby r2 on dir pools whose disks can fill up.
type dirFleet struct {
	*fleet
	base  string
	disks map[cairn.NodeID]*drivertest.FullDisk
}

func newDirFleet(t *testing.T) *dirFleet {
	f := &dirFleet{base: scratchDir(t), disks: map[cairn.NodeID]*drivertest.FullDisk{"node-1": {}, "node-2": {}}}
	f.fleet = newFleetWithPools(t, 2, cairn.FailoverAuto, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
		pool, err := dir.Open(t.Context(), dir.Config{
			Path: filepath.Join(f.base, string(m.id)), PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Step: f.disks[m.id].Step,
		})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = pool.Close() })
		return pool
	})
	return f
}

// TestFullDiskSweepResumesReplication fills either node's disk at each step of replicating a write.
func TestFullDiskSweepResumesReplication(t *testing.T) {
	t.Parallel()
	for _, node := range []cairn.NodeID{"node-1", "node-2"} {
		t.Run(string(node), func(t *testing.T) {
			t.Parallel()
			start := func(fullAt int) *dirFleet {
				f := newDirFleet(t)
				mustSucceed(t, replaceFile(filepath.Join(f.base, "node-1/r1/data/x"), []byte("new"), 0o644))
				f.disks[node].FillAt(fullAt)
				f.advanceOneSyncInterval()
				return f
			}
			steps, _ := start(0).disks[node].Steps()
			sweepCrashPoints(t, steps, 3, func(at int) error {
				f := start(at)
				_, step := f.disks[node].Steps()
				if _, served := f.nodes["node-1"].exporter.specs[drivers.ExportID{Replica: "r1"}]; !served {
					return fmt.Errorf("%s: the share is not served", step)
				}
				if row := f.View().Replica("r2"); node == "node-2" && !f.standbyHasData("new") && row.Have.Fault.Code != cairn.FaultNoSpace {
					return fmt.Errorf("%s: the standby is behind, with fault %+v", step, row.Have.Fault)
				}
				f.disks[node].FillAt(0)
				f.advanceOneSyncInterval()
				if row := f.View().Replica("r2"); !f.standbyHasData("new") || row.State != cairn.ReplicaInSync || !row.Have.Fault.Healthy() {
					return fmt.Errorf("%s: the standby does not catch up: %+v", step, row)
				}
				return nil
			})
		})
	}
}

func (f *dirFleet) standbyHasData(text string) bool {
	object, err := f.nodes["node-2"].pool.Stat(f.Context(), "r2")
	mustSucceed(f, err)
	data, _ := os.ReadFile(filepath.Join(f.base, "node-2/r2/snapshots", string(newestSyncPoint(readySnapshotIDs(object.Snapshots))), "x"))
	return string(data) == text
}

// An obsolete sync point is deleted even if the next one does not fit, because it may be occupying
// the space.
func TestFullPoolPrunesSyncPoints(t *testing.T) {
	f := newDirFleet(t)
	write := func(text string) {
		mustSucceed(t, replaceFile(filepath.Join(f.base, "node-1/r1/data/x"), []byte(text), 0o644))
	}
	points := func() int {
		object, err := f.nodes["node-1"].pool.Stat(t.Context(), "r1")
		mustSucceed(t, err)
		return len(object.Snapshots)
	}
	write("one")
	f.advanceOneSyncInterval()
	if points() != 2 {
		t.Fatalf("%d sync points, want the newest and an obsolete one", points())
	}
	write("two")
	f.disks["node-1"].FillAt(1)
	f.advanceOneSyncInterval()
	if points() != 1 {
		t.Errorf("%d sync points on a full pool, want 1", points())
	}
}

func TestRevertWithoutSpaceAbortsOnlyIfSafe(t *testing.T) {
	revert := &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"}
	t.Run("fails, and the share is served again", func(t *testing.T) {
		f := newCrashFixture(t)
		f.faults.before = failCall("revert", drivers.ErrOverBudget)
		f.mustApply(t, revert)
		f.reconcileShareUntilStable("a")
		task := f.View().Task("s-a")
		expectFault(t, "task", task.Fault, cairn.FaultNoSpace, "the data is unchanged")
		data, err := os.ReadFile(filepath.Join(f.path, "r-a/data/x"))
		if task.State != cairn.TaskFailed || string(data) != "two" || !f.shareRow("a").Fault.Healthy() {
			t.Errorf("task %s, data %q (%v), fault %+v", task.State, data, err, f.shareRow("a").Fault)
		}
		mustSucceed(t, f.checkAvailableSharesExported())
	})
	t.Run("succeeds if an earlier attempt has reverted the data", func(t *testing.T) {
		f := newCrashFixture(t)
		f.faults.after = failCall("revert", drivers.ErrOverBudget)
		f.mustApply(t, revert)
		f.reconcileShareUntilStable("a")
		if task := f.View().Task("s-a"); task.State != cairn.TaskSucceeded {
			t.Errorf("task: %+v", task)
		}
	})
	t.Run("waits if the replica is taking over", func(t *testing.T) {
		f := newDirFleet(t)
		mustSucceed(t, replaceFile(filepath.Join(f.base, "node-1/r1/data/x"), []byte("new"), 0o644))
		f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "snap1", Share: fleetShare, Name: "snap1"}})
		f.advanceOneSyncInterval()
		f.mustApply(t, &fsm.RevertShare{ID: fleetShare, Snapshot: "snap1", Task: "task-1"})
		f.reconcileNode(f.nodes["node-1"]) // The first reconciliation only checks that the revert is possible.
		f.nodes["node-1"].isPartitioned = true
		standby := f.nodes["node-2"]
		standby.actor.SetPool("node-2/data", faultyPool{standby.pool.(*dir.Pool), &faultInjector{before: failCall("revert", drivers.ErrOverBudget)}})
		f.partitionAndMarkDown("node-1")
		f.failOver("r2", "kept")
		if task := f.View().Task(fleetShare); !task.Running() || len(standby.exporter.specs) > 0 {
			t.Errorf("the standby's old data may be served: task %+v, exports %v", task, standby.exporter.specs)
		}
	})
}
