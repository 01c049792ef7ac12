package replica

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/fsm"
)

// revertSetup specifies the pools and the format of a revertFleet.
type revertSetup struct {
	driver   string
	format   cairn.Format
	newDisks func(*testing.T) *testDisks
}

// revertFleet is a share with replicas r1 and r2, the snapshots p1 and p2, and later writes that
// both replicas have. Node 3 has no replica.
type revertFleet struct {
	*fileFleet
	data     drivertest.Data
	isLinear bool
	prints   map[cairn.SnapshotID]string // Fingerprints of the snapshots.
}

func newSimulatedLVMDisks(t *testing.T) *testDisks {
	base := scratchDir(t)
	machines := map[cairn.NodeID]lvm.Runner{}
	return &testDisks{caps: drivers.CapabilitiesOf(&lvm.Pool{}), open: func(m *fleetNode) drivers.Pool {
		disks := []string{"/dev/sdb"}
		if machines[m.id] == nil {
			path := filepath.Join(base, string(m.id))
			mustSucceed(t, os.MkdirAll(path, 0o700))
			machine, err := lvmsim.New(path, lvmsim.Group{Name: "data", Disks: disks, Size: 64 << 30, Pool: "pool", PoolSize: 60 << 30})
			mustSucceed(t, err)
			machines[m.id] = machine
		}
		pool, err := lvm.Open(t.Context(), lvm.Config{
			Group: "data", ThinPool: "pool", Disks: disks, PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler),
			Runner: machines[m.id], Step: m.applyDiskChangeUnlessCrashed,
		})
		mustSucceed(t, err)
		return pool
	}}
}

func newRevertFleet(t *testing.T, setup revertSetup) *revertFleet {
	disks := setup.newDisks(t)
	f := &fleet{TB: t, nodes: make(map[cairn.NodeID]*fleetNode), testState: newTestState(t, disks.caps)}
	if setup.format == cairn.FormatBlock {
		f.protocol = cairn.ProtocolNBD
	}
	f.open = func(m *fleetNode) drivers.Pool { closePool(m); return disks.open(m) }
	for _, id := range []cairn.NodeID{"node-1", "node-2", "node-3"} {
		f.addNode(id, disks.caps)
		t.Cleanup(func() { closePool(f.nodes[id]) })
		pool := *f.View().Pool(cairn.MakePoolID(id, "data"))
		pool.Driver, pool.Protocols = setup.driver, []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
		f.mustApply(t, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{pool}})
	}
	c := &revertFleet{&fileFleet{fleet: f}, drivertest.Tree{Except: ".zfs"}, f.View().Pool(poolOne).HasLinearHistory(), map[cairn.SnapshotID]string{}}
	share := cairn.Share{ID: fleetShare, Project: "web", Name: "data", Format: setup.format, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 1024 * mib}
	if setup.format == cairn.FormatBlock {
		c.data, share.Protocol = drivertest.Disk{}, cairn.ProtocolNBD
	}
	f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{
		Name: "copies", Format: setup.format, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true, Revert: true,
	}})
	f.mustApply(t, &fsm.CreateShare{Share: share, Replicas: []fsm.Placement{{ID: "r1", Pool: poolOne}, {ID: "r2", Pool: "node-2/data"}}})
	f.reconcileAllUntilStable()
	c.writeAndSnapshot("p1")
	c.writeAndSnapshot("p2")
	c.writeAndSync("later")
	return c
}

func (c *revertFleet) activeRoot() string {
	return c.statReplica(c.View().Share(fleetShare).Active).Root
}

func (c *revertFleet) fingerprint(root string) string {
	c.Helper()
	sum, err := c.data.Fingerprint(root)
	mustSucceed(c, err)
	return sum
}

func (c *revertFleet) writeAndSync(seed string) string {
	c.Helper()
	mustSucceed(c, c.data.Fill(c.activeRoot(), seed))
	c.advanceOneSyncInterval()
	return c.fingerprint(c.activeRoot())
}

func (c *revertFleet) writeAndSnapshot(id cairn.SnapshotID) {
	c.Helper()
	mustSucceed(c, c.data.Fill(c.activeRoot(), string(id)))
	c.prints[id] = c.fingerprint(c.activeRoot())
	c.mustApply(c, newFleetSnapshotCommand(id))
	c.reconcileAllUntilStable()
}

// startRevert requests a revert, and confirms the deletion of p2 if the pools need that.
func (c *revertFleet) startRevert(to cairn.SnapshotID) {
	c.Helper()
	c.mustApply(c, &fsm.RevertShare{ID: fleetShare, Snapshot: to, Task: cairn.TaskID(fmt.Sprint("t", c.index)), DeleteThrough: "p2"})
	if c.isLinear && to == "p1" {
		delete(c.prints, "p2")
	}
}

// revert completes a revert without advancing the clock.
func (c *revertFleet) revert(to cairn.SnapshotID) {
	c.Helper()
	c.startRevert(to)
	c.reconcileAllUntilStable()
	if task := c.View().Task(fleetShare); task.State != cairn.TaskSucceeded {
		c.Fatalf("revert to %s: %+v", to, task)
	}
}

func (c *revertFleet) expectActiveData(want string) {
	c.Helper()
	if got := c.fingerprint(c.activeRoot()); got != want {
		c.Errorf("the active replica has %s; want %s", got, want)
	}
}

// snapshotFingerprint returns the fingerprint of a replica's snapshot, or "" if it is absent.
func (c *revertFleet) snapshotFingerprint(r *cairn.Replica, id cairn.SnapshotID) string {
	c.Helper()
	all := c.statReplica(r.ID).Snapshots
	i := slices.IndexFunc(all, func(s drivers.SnapshotObject) bool { return s.ID == id })
	if i < 0 {
		return ""
	}
	if opener, ok := c.nodes[r.Node].pool.(drivers.SnapshotOpener); ok {
		mustSucceed(c, opener.OpenSnapshot(c.Context(), r.ID, id))
		defer func() { mustSucceed(c, opener.CloseSnapshot(c.Context(), r.ID, id)) }()
	}
	return c.fingerprint(all[i].Root)
}

// expectConverged checks that a new write reaches every standby, that all replicas have exactly
// the expected snapshots, and that no standby was copied in full twice.
func (c *revertFleet) expectConverged() {
	c.Helper()
	want, standbys := c.writeAndSync("last"), -1
	for r := range c.View().ReplicasOf(fleetShare) {
		if standbys++; r.State == cairn.ReplicaOutOfSync || !r.Have.Fault.Healthy() {
			c.Fatalf("%s is %s: %s %+v", r.ID, r.State, r.Have.Fault.Message, c.nodes[r.Node].actor.SyncStates(c.Context(), nil))
		}
		if c.snapshotFingerprint(r, newestSyncPoint(readySnapshotIDs(c.statReplica(r.ID).Snapshots))) != want {
			c.Errorf("the newest sync point of %s lacks the last write", r.ID)
		}
		for _, id := range []cairn.SnapshotID{"p1", "p2", "p3"} {
			if got := c.snapshotFingerprint(r, id); got != c.prints[id] {
				c.Errorf("snapshot %s of %s is %q; want %q", id, r.ID, got, c.prints[id])
			}
		}
	}
	if c.fullStreams != standbys {
		c.Errorf("%d full streams for %d standbys", c.fullStreams, standbys)
	}
}

func revertScenarios() map[string]func(*revertFleet) {
	return map[string]func(*revertFleet){
		"newest snapshot": func(c *revertFleet) {
			c.revert("p2")
			c.expectActiveData(c.prints["p2"])
		},
		"back and forth": func(c *revertFleet) {
			c.revert("p1")
			c.writeAndSnapshot("p3")
			if !c.isLinear {
				c.revert("p2")
				c.expectActiveData(c.prints["p2"])
			}
			c.revert("p3")
			c.expectActiveData(c.prints["p3"])
		},
		"promotion": func(c *revertFleet) {
			c.revert("p1")
			c.promoteReplica("r2")
			c.expectActiveData(c.prints["p1"])
		},
		"failover afterwards": func(c *revertFleet) {
			c.revert("p1")
			c.partitionAndMarkDown("node-1")
			c.failOver("r2", "kept")
			c.expectActiveData(c.prints["p1"])
			c.bringNodeBackUp("node-1")
		},
		"failover after the commit": func(c *revertFleet) {
			c.startRevert("p1")
			c.nodes["node-1"].beforeStep = func() {
				if want := c.View().Replica("r1").Want; want.Revert != "" && !want.CheckOnly {
					c.nodes["node-1"].hasCrashed = true
				}
			}
			c.reconcileAllUntilStable()
			c.nodes["node-1"].beforeStep = nil
			c.partitionAndMarkDown("node-1")
			c.failOver("r2", "kept")
			c.expectActiveData(c.prints["p1"])
			c.bringNodeBackUp("node-1")
		},
		"standby is down": func(c *revertFleet) {
			c.partitionAndMarkDown("node-2")
			c.revert("p1")
			c.writeAndSnapshot("p3")
			c.restartNode(c.nodes["node-1"])
			c.bringNodeBackUp("node-2")
		},
		"new standby": func(c *revertFleet) {
			c.revert("p1")
			c.mustApply(c, &fsm.AddReplica{Share: fleetShare, Replica: fsm.Placement{ID: "r3", Pool: "node-3/data"}})
			c.reconcileAllUntilStable()
			c.promoteReplica("r3")
			c.expectActiveData(c.prints["p1"])
		},
		"extended since the snapshot": func(c *revertFleet) {
			c.mustApply(c, &fsm.SetSize{ID: fleetShare, Kind: cairn.TaskExtend, Size: 1088 * mib, Task: "extend"})
			c.advanceOneSyncInterval()
			c.writeAndSync("larger")
			c.revert("p1")
			c.promoteReplica("r2")
			if size := c.statReplica("r2").Size; size != 1088*mib {
				c.Errorf("size after the revert = %d; want the extended size", size)
			}
		},
	}
}

func runRevertScenarios(t *testing.T, setup revertSetup) {
	for name, run := range revertScenarios() {
		t.Run(name, func(t *testing.T) {
			c := newRevertFleet(t, setup)
			run(c)
			c.expectConverged()
		})
	}
}

func revertSetups() map[string]revertSetup {
	return map[string]revertSetup{
		"dir":                   {"dir", cairn.FormatFiles, newDirDisks},
		"zfs, simulated":        {"zfs", cairn.FormatFiles, newSimulatedZFSDisks},
		"zfs volume, simulated": {"zfs", cairn.FormatBlock, newSimulatedZFSDisks},
		"lvm volume, simulated": {"lvm", cairn.FormatBlock, newSimulatedLVMDisks},
	}
}

// TestStandbysFollowRevert checks that replication continues incrementally after a revert.
func TestStandbysFollowRevert(t *testing.T) {
	for name, setup := range revertSetups() {
		t.Run(name, func(t *testing.T) { t.Parallel(); runRevertScenarios(t, setup) })
	}
}

func TestBtrfsStandbysFollowRevert(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) { runRevertScenarios(t, revertSetup{"btrfs", cairn.FormatFiles, newBtrfsDisks}) })
}

// TestCrashSweepOfRevertToOlderSnapshot crashes the active replica's node or the standby's at the
// steps of a revert. The standby must have a sync point to take over from at every step.
func TestCrashSweepOfRevertToOlderSnapshot(t *testing.T) {
	t.Parallel()
	for name, setup := range revertSetups() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			seed, every := testseed.Get(t), drivertest.SweepSampleInterval(t, 12)
			t.Logf("seed %d, one crash point in %d", seed, every)
			random := rand.New(rand.NewPCG(seed, 0))
			for _, node := range []cairn.NodeID{"node-1", "node-2"} {
				for at, hasCrashed := 0, true; hasCrashed; {
					at += 1 + random.IntN(2*every-1)
					if !t.Run(fmt.Sprint(node, " at ", at), func(t *testing.T) { hasCrashed = newRevertFleet(t, setup).revertAndCrash(node, at) }) {
						return
					}
				}
			}
		})
	}
}

// revertAndCrash reverts to p1 and crashes the node at the given step, if there are that many.
func (c *revertFleet) revertAndCrash(node cairn.NodeID, at int) (hasCrashed bool) {
	m := c.nodes[node]
	m.stepsUntilCrash = at
	c.startRevert("p1")
	c.reconcileAllUntilStable()
	hasCrashed = m.hasCrashed
	c.restartNode(m)
	if newestSyncPoint(readySnapshotIDs(c.statReplica("r2").Snapshots)) == "" {
		c.Error("the standby has no sync point")
	}
	// A storage tool that dies during the check phase aborts the revert, so the user repeats it.
	if task := c.View().Task(fleetShare); task.State == cairn.TaskFailed && strings.Contains(task.Fault.Message, "nothing was changed") {
		c.advanceOneSyncInterval()
		c.startRevert("p1")
		c.reconcileAllUntilStable()
	}
	c.advanceOneSyncInterval()
	c.expectActiveData(c.prints["p1"])
	c.expectConverged()
	return hasCrashed
}
