package replica

import (
	"context"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
)

// brokenPool fails every call of one method.
type brokenPool struct {
	*zfs.Pool
	method string
	err    error
}

func (p brokenPool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	if p.method == "Create" {
		return drivers.Object{}, p.err
	}
	return p.Pool.Create(ctx, spec)
}

func (p brokenPool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	if p.method == "Resize" {
		return p.err
	}
	return p.Pool.Resize(ctx, id, epoch, size)
}

func (p brokenPool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	if p.method == "CreateSnapshot" {
		return drivers.SnapshotObject{}, p.err
	}
	return p.Pool.CreateSnapshot(ctx, id, epoch, snap)
}

func (p brokenPool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	if p.method == "Receive" {
		return p.err
	}
	return p.Pool.Receive(ctx, spec, r)
}

func (p brokenPool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	if p.method == "Changed" {
		return 0, p.err
	}
	return p.Pool.Changed(ctx, id, since)
}

// restartWithBrokenPool restarts a node whose replica is not open for mirroring.
func (f volumeFleet) restartWithBrokenPool(node cairn.NodeID, method string, err error) {
	m := f.nodes[node]
	cfg := m.actor.cfg
	cfg.Pools = map[cairn.PoolID]drivers.Pool{cairn.MakePoolID(node, "data"): brokenPool{m.pool.(*zfs.Pool), method, err}}
	clear(m.exporter.specs)
	m.actor = New(cfg)
}

// runTask applies a command, and returns its task once that has ended.
func (f volumeFleet) runTask(c fsm.Command) *cairn.Task {
	f.Helper()
	result, err := f.Apply(f.Context(), fsm.Meta{Task: "task"}, c)
	mustSucceed(f, err)
	mustSucceed(f, result.Err)
	f.await("the end of the task", func() bool { return !f.View().TaskByID("task").Running() })
	return f.View().TaskByID("task")
}

func TestFailedTaskLeavesVolumeAsBefore(t *testing.T) {
	extend := &fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: 2 * mib, Task: "task"}
	snapshot := &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p", Share: convertedVolume, Name: "p"}}
	for name, test := range map[string]struct {
		shareType string
		node      cairn.NodeID
		method    string
		err       error
		command   fsm.Command
	}{
		"the active replica cannot grow":    {"dr", node1, "Resize", cairn.ErrNotSupported, extend},
		"the primary cannot grow":           {"strict", node1, "Resize", cairn.ErrNotSupported, extend},
		"the mirror cannot grow":            {"strict", "node-2", "Resize", syscall.EIO, extend},
		"an optional mirror cannot grow":    {"sync", "node-2", "Resize", syscall.EIO, extend},
		"the mirror cannot take a snapshot": {"strict", "node-2", "CreateSnapshot", cairn.ErrNoSpace, snapshot},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{Name: "strict", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true}})
				f.restartWithBrokenPool(test.node, test.method, test.err)
				f.retype(test.shareType)
				f.awaitStandby("v2")
				primary := f.nodes[node1].actor.findPrimary("v1")
				if task := f.runTask(test.command); task.State != cairn.TaskFailed {
					t.Fatalf("the task has %s", task.State)
				}
				f.awaitStandby("v2")
				if share := f.View().Share(convertedVolume); share.Size != mib || !share.Fault.Healthy() || f.stat("v1").Size != mib {
					t.Errorf("the volume has %d bytes and the fault %+v", share.Size, share.Fault)
				}
				if primary != nil {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					mustSucceed(t, primary.Write(ctx, []byte("after"), 0))
				} else if size := f.stat("v2").Size; size != mib {
					t.Errorf("the standby has %d bytes", size)
				}
			})
		})
	}
}

// promoteOversizedMirror makes v2 the primary after an extension that only v2 could perform.
func (f volumeFleet) promoteOversizedMirror() {
	f.mustApply(f, &fsm.CreateType{Type: cairn.ShareType{Name: "cloneable", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true,
		Specs: map[string]string{cairn.SpecMinCopies: "1"}}})
	f.restartWithBrokenPool(node1, "Resize", cairn.ErrNotSupported)
	f.retype("cloneable")
	f.awaitStandby("v2")
	f.runTask(&fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: 4 * mib, Task: "task"})
	f.awaitStandby("v2")
	f.mustApply(f, &fsm.PromoteShare{Share: convertedVolume, Replica: "v2", Task: "promote"})
	f.await("the promotion", func() bool { return f.View().TaskByID("promote").State == cairn.TaskSucceeded })
	if size := f.stat("v2").Size; size != 4*mib {
		f.Fatalf("the new primary has %d bytes", size)
	}
}

func TestPrimaryThatIsLargerThanItsVolume(t *testing.T) {
	for name, check := range map[string]func(volumeFleet){
		"retains a mirror that cannot grow": func(f volumeFleet) { f.awaitStandby("v1") },
		"extends only with its mirrors": func(f volumeFleet) {
			f.mustApply(f, &fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: 2 * mib, Task: "again"})
			f.await("the failure", func() bool { return f.View().TaskByID("again").State == cairn.TaskFailed })
			f.awaitStandby("v1")
		},
		"can be cloned": func(f volumeFleet) {
			f.createSnapshot("p")
			f.mustApply(f, &fsm.CreateShare{
				Share:    cairn.Share{ID: "clone", Project: "web", Name: "clone", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "cloneable", Size: mib, Source: "p"},
				Replicas: []fsm.Placement{{ID: "c1", Pool: f.View().Replica("v2").Pool}},
			})
			f.await("the clone", func() bool { return f.View().Share("clone").Status == cairn.StatusAvailable })
		},
		"is backed up without the excess": func(f volumeFleet) {
			actor := f.nodes["node-2"].actor
			locker := &Locker{Actor: actor, Wake: func(actors.Key) { go actor.yieldToLockRequest(f.Context(), "v2") }}
			mustSucceed(f, locker.Read(f.Context(), "v2", func(s TempSnapshot) error {
				if s.Size != mib {
					f.Errorf("the backup has %d bytes", s.Size)
				}
				return nil
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				f.promoteOversizedMirror()
				check(f)
			})
		})
	}
}

func TestImpossibleCopyFailsAndRemovesItsReplica(t *testing.T) {
	to := fsm.Placement{ID: "new", Pool: cairn.MakePoolID("node-2", "data")}
	for name, command := range map[string]fsm.Command{
		"move": &fsm.MoveShare{Share: convertedVolume, Task: "task", From: "v1", To: to},
		"add":  &fsm.AddReplica{Share: convertedVolume, Replica: to},
	} {
		for method, node := range map[string]cairn.NodeID{"CreateSnapshot": node1, "Receive": "node-2"} {
			t.Run(name+"/"+method, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newVolumeFleet(t)
					f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
					f.await("the removal", func() bool { return f.View().Replica("v2") == nil && len(f.stat("v1").Snapshots) == 0 })
					f.restartWithBrokenPool(node, method, cairn.ErrNotSupported)
					if task := f.runTask(command); task.State != cairn.TaskFailed || task.Fault.Code != cairn.FaultUnsupport {
						t.Fatalf("the task has %s: %+v", task.State, task.Fault)
					}
					f.await("the cleanup", func() bool { return f.View().Replica(to.ID) == nil })
				})
			})
		}
	}
}

func TestFailingReplicationDoesNotPreventExport(t *testing.T) {
	for method, shareType := range map[string]string{"Changed": "dr", "Create": "sync"} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				f.restartWithBrokenPool(node1, method, syscall.EIO)
				f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: shareType})
				f.await("the fault", func() bool { return !f.View().Share(convertedVolume).Fault.Healthy() })
				if f.nodes[node1].exporter.specs[drivers.ExportID{Replica: "v1"}].Root == "" {
					t.Error("the volume is not exported")
				}
			})
		})
	}
}
