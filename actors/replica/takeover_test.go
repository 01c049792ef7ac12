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
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/fsm"
)

// The actor finds these methods by type assertions, which would fail silently.
var (
	_ deviceInspector = (*lvm.Pool)(nil)
	_ sizeRounder     = (*lvm.Pool)(nil)
	_ sizeRounder     = (*lvm.Thick)(nil)
)

// copyingPool is a pool whose reverts are full copies of 1 MiB.
type copyingPool struct {
	unsealablePool
	free      *int64
	isClaimed *bool
	broken    map[string]error
}

func (p copyingPool) InspectDevice(object drivers.Object) (size int64, isClaimed bool, err error) {
	if err := p.broken["inspect device"]; err != nil {
		return 0, false, err
	}
	return object.Size, *p.isClaimed, nil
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

// lowSpaceFleet has two nodes whose pools revert by copying. A test can fill a pool, or fail a step
// on node-2.
type lowSpaceFleet struct {
	*fleet
	free      map[cairn.NodeID]*int64
	broken    map[string]error // Error to inject, by step name.
	isClaimed bool             // whether another program uses the replicas' devices
}

func newLowSpaceFleet(t *testing.T) *lowSpaceFleet {
	f := &lowSpaceFleet{free: map[cairn.NodeID]*int64{"node-1": new(int64(mib)), "node-2": new(int64(mib))}, broken: map[string]error{}}
	step := func(m *fleetNode) func(context.Context, string, func() error) error {
		return func(ctx context.Context, name string, change func() error) error {
			switch {
			case name == "revert" && *f.free[m.id] < mib:
				return fmt.Errorf("copy: %w", cairn.ErrNoSpace)
			case m.id == "node-2" && f.broken[name] != nil:
				return f.broken[name]
			}
			return m.applyChangeUnlessCrashed(ctx, name, change)
		}
	}
	f.fleet = newFleetWithPools(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&memoryPool{}), func(m *fleetNode) drivers.Pool {
		m.disk.keepsLiveData, m.exporter.do = true, step(m)
		return copyingPool{unsealablePool{&memoryPool{memoryDisk: m.disk, cannotSeal: true, do: step(m)}}, f.free[m.id], &f.isClaimed, f.broken}
	})
	return f
}

// expectTaskFailed checks that the task has failed with the given text, and that node-1 serves the
// data.
func (f *lowSpaceFleet) expectTaskFailed(words, data string) {
	f.Helper()
	if task := f.View().Task(fleetShare); task.State != cairn.TaskFailed || !strings.Contains(task.Fault.Message, words) {
		f.Errorf("task %+v; want it failed with %q", task, words)
	}
	if f.writableNode() != f.nodes["node-1"] || f.replicaData("r1") != data || len(f.divergedData()) > 0 {
		f.Errorf("served: %t, with %q; diverged: %v", f.writableNode() != nil, f.replicaData("r1"), f.divergedData())
	}
}

func TestPromotionWithoutSpaceIsCancelled(t *testing.T) {
	f := newLowSpaceFleet(t)
	*f.free["node-2"] = 0
	f.advanceOneSyncInterval()
	if obstacle := f.querySyncState("r2").Obstacle; obstacle != "" {
		t.Errorf("a standby that needs no copy reports %q", obstacle)
	}
	f.writeData("data")
	f.advanceOneSyncInterval()
	if obstacle := f.querySyncState("r2").Obstacle; !strings.Contains(obstacle, "needs 1MiB of free space") {
		t.Errorf("obstacle %q", obstacle)
	}
	f.mustApply(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
	f.reconcileAllUntilStable()
	f.expectTaskFailed("no space left; nothing was changed", "data")
	if epoch := f.View().Replica("r1").Epoch; epoch != 1 {
		t.Errorf("the roles have changed: epoch %d", epoch)
	}
	*f.free["node-2"] = mib
	if obstacle := f.querySyncState("r2").Obstacle; obstacle != "" {
		t.Errorf("with enough space the standby reports %q", obstacle)
	}
	f.promoteReplica("r2")
	f.expectReplica("r2", cairn.ReplicaActive, "data")
}

func TestStandbyReportsClaimedDevice(t *testing.T) {
	f := newLowSpaceFleet(t)
	f.isClaimed = true
	f.advanceOneSyncInterval()
	if obstacle := f.querySyncState("r2").Obstacle; obstacle != "" {
		t.Errorf("a standby that needs no revert reports %q", obstacle)
	}
	f.writeData("data")
	f.advanceOneSyncInterval()
	if obstacle := f.querySyncState("r2").Obstacle; !strings.Contains(obstacle, "something else on its node uses") {
		t.Errorf("obstacle %q, want the device", obstacle)
	}
	f.broken["inspect device"] = cairn.ErrTimeout
	f.advanceOneSyncInterval()
	if f.querySyncState("r2").Obstacle == "" {
		t.Error("a failed inspection has cleared the obstacle")
	}
	delete(f.broken, "inspect device")
	// The obstacle must also clear while the standby's attempts fail.
	f.isClaimed, f.broken["resize"] = false, cairn.ErrNoSpace
	f.mustApply(t, &fsm.ResizeShare{ID: fleetShare, Size: 2 * f.View().Share(fleetShare).Size, Task: "t"})
	f.advanceOneSyncInterval()
	if obstacle := f.querySyncState("r2").Obstacle; obstacle != "" {
		t.Errorf("with a free device the standby reports %q", obstacle)
	}
}

func TestRoundedDeviceIsObstacleOnlyForISCSI(t *testing.T) {
	for name, c := range map[string]struct {
		protocol   cairn.Protocol
		device     int64
		isObstacle bool
	}{
		"rounded up":       {cairn.ProtocolISCSI, 32 * mib, true},
		"exact":            {cairn.ProtocolISCSI, 20 * mib, false},
		"not yet extended": {cairn.ProtocolISCSI, 16 * mib, false},
		"NBD":              {cairn.ProtocolNBD, 32 * mib, false},
	} {
		if got := describeRoundedDevice(c.protocol, 20*mib, c.device); strings.HasSuffix(got, "extend the volume to 32MiB") != c.isObstacle {
			t.Errorf("%s: obstacle %q", name, got)
		}
	}
}

func TestPromotionRollsBackIfTargetFails(t *testing.T) {
	stop := func(f *lowSpaceFleet) { f.mustApply(f, &fsm.StopTask{Share: fleetShare, Task: "t", Overdue: 1}) }
	for name, c := range map[string]struct {
		step string // Step that fails on the target after the roles have changed.
		then func(*lowSpaceFleet)
		data string
	}{
		"the target cannot record its epoch": {"abandon", stop, "data"},
		"the target dies":                    {"abandon", func(f *lowSpaceFleet) { f.partitionAndMarkDown("node-2") }, "data"},
		"the target cannot export":           {"export", stop, "data"},
		"the target had writes before its export failed": {"export", func(f *lowSpaceFleet) {
			f.nodes["node-2"].setReplicaData("r2", "newer")
			stop(f)
		}, "newer"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newLowSpaceFleet(t)
			f.writeData("data")
			f.mustApply(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
			for range 10 {
				if f.reconcileNode(f.nodes["node-1"]); f.View().Share(fleetShare).Active == "r1" {
					f.reconcileNode(f.nodes["node-2"])
				}
			}
			f.broken[c.step] = errMemory
			f.reconcileAllUntilStable()
			if f.writableNode() != nil || f.View().Share(fleetShare).Active != "r2" {
				t.Fatal("the promotion is not stuck after the change of roles")
			}
			c.then(f)
			f.reconcileAllUntilStable()
			f.expectTaskFailed("node n1 serves it again", c.data)
			clear(f.broken)
			f.bringNodeBackUp("node-2")
			f.advanceOneSyncInterval()
			f.promoteReplica("r2")
			f.expectReplica("r2", cairn.ReplicaActive, c.data)
		})
	}
}

// newFleetWithSmallStandby returns a fleet of real dir pools, whose standby has 32 MiB. It must be
// called in a mount namespace.
func newFleetWithSmallStandby(t *testing.T, directWrites bool) *dirFleet {
	f := &dirFleet{base: scratchDir(t)}
	small := filepath.Join(f.base, "node-2")
	mustSucceed(t, os.Mkdir(small, 0o700))
	mustSucceed(t, syscall.Mount("tmpfs", small, "tmpfs", 0, "size=32m"))
	t.Cleanup(func() { mustSucceed(t, syscall.Unmount(small, syscall.MNT_DETACH)) })
	f.fleet = newFleetWithPools(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
		pool, err := dir.Open(t.Context(), dir.Config{
			Path: filepath.Join(f.base, string(m.id)), PoolID: cairn.MakePoolID(m.id, "data"), DirectWrites: directWrites, Logger: slog.New(slog.DiscardHandler),
		})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = pool.Close() })
		return pool
	})
	return f
}

// A standby's lagging live data must not keep replaced files once their space is needed.
func TestFullStandbyFreesOutdatedLiveData(t *testing.T) {
	runInMountNamespace(t, func(t *testing.T) {
		f := newFleetWithSmallStandby(t, false)
		data := filepath.Join(f.base, "node-1/r1/data")
		mustSucceed(t, replaceFile(filepath.Join(data, "old"), bytes.Repeat([]byte{1}, 20<<20), 0o644))
		f.advanceOneSyncInterval()
		object, err := f.nodes["node-2"].pool.Stat(t.Context(), "r2")
		mustSucceed(t, err)
		newest := newestSyncPoint(readySnapshotIDs(object.Snapshots))
		mustSucceed(t, f.nodes["node-2"].pool.(drivers.Reverter).Revert(t.Context(), "r2", object.Epoch, newest))
		mustSucceed(t, os.Remove(filepath.Join(data, "old")))
		f.advanceOneSyncInterval()
		text := strings.Repeat("new", 7<<20)
		mustSucceed(t, replaceFile(filepath.Join(data, "x"), []byte(text), 0o644))
		f.advanceOneSyncInterval()
		f.advanceOneSyncInterval()
		if !f.standbyHasData(text) {
			t.Errorf("the standby does not catch up: %+v", f.View().Replica("r2").Have.Fault)
		}
	})
}

// The standby has room for the data once, but not for the copy that a takeover makes.
func TestStandbyReportsLackOfSpaceForTakeover(t *testing.T) {
	runInMountNamespace(t, func(t *testing.T) {
		f := newFleetWithSmallStandby(t, true)
		mustSucceed(t, os.WriteFile(filepath.Join(f.base, "node-1/r1/data/x"), bytes.Repeat([]byte{1}, 20<<20), 0o644))
		f.advanceOneSyncInterval()
		if obstacle := f.querySyncState("r2").Obstacle; !strings.Contains(obstacle, "of free space") {
			t.Errorf("obstacle %q", obstacle)
		}
		f.mustApply(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
		f.reconcileAllUntilStable()
		if task := f.View().Task(fleetShare); task.Fault.Code != cairn.FaultNoSpace || task.Running() || f.writableNode() != f.nodes["node-1"] {
			t.Errorf("task %+v; served: %t", task, f.writableNode() != nil)
		}
	})
}

func TestRevertWithoutSpaceIsAborted(t *testing.T) {
	f := newLowSpaceFleet(t)
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.reconcileAllUntilStable()
	f.writeData("newer")
	*f.free["node-1"] = 0
	f.mustApply(t, &fsm.RevertShare{ID: fleetShare, Snapshot: "p1", Task: "t"})
	f.reconcileAllUntilStable()
	f.expectTaskFailed("needs 1MiB of free space", "newer")

	old := *f.View().Share(fleetShare)
	f.mustApply(t, &fsm.CreateShare{
		Share:    cairn.Share{ID: "old", Project: old.Project, Name: "old", Format: old.Format, Protocol: old.Protocol, Type: old.Type, Size: mib},
		Replicas: []fsm.Placement{{ID: "old1", Pool: f.View().Replica(old.Active).Pool}},
	})
	f.reconcileAllUntilStable()
	f.mustApply(t, &fsm.DeleteShare{ID: "old", Recycle: true})
	f.mustApply(t, &fsm.RevertShare{ID: fleetShare, Snapshot: "p1", Task: "again"})
	f.reconcileAllUntilStable()
	if fault := f.View().TaskByID("again").Fault; !strings.Contains(fault.Message, "recycle bin") {
		t.Errorf("with a deleted share in the pool, the revert ends with %+v", fault)
	}
}
