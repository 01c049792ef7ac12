package replica

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// withCrashedVolume runs a test after both nodes have crashed. The snapshot s and the replicas'
// files have "older", and their logs have "newer". The saved state has the type first.
func withCrashedVolume(t *testing.T, first string, test func(staleVolume)) {
	synctest.Test(t, func(t *testing.T) {
		f := newRetypedVolume(t, first, func(f staleVolume) {
			if first != "sync" {
				f.retype("sync")
			}
		})
		f.awaitStandby("v2")
		f.write("older")
		f.createSnapshot("s")
		f.write("newer")
		mustSucceed(t, f.nodes[node1].actor.findPrimary("v1").Flush(t.Context()))
		for _, r := range []*cairn.Replica{f.fresh, f.stale} {
			f.crash(r)
			f.expectFile(r.ID, "older")
		}
		test(f)
	})
}

// crash restarts a replica's node without a checkpoint.
func (f volumeFleet) crash(r *cairn.Replica) {
	m := f.nodes[r.Node]
	synctest.Wait()
	mustSucceed(f, m.actor.findMirrorVolume(r.ID).CloseFiles())
	_ = m.actor.Close(f.Context()) // It cannot write anything.
	f.stopNode(m)
	m.isPartitioned = false
}

// expectFile checks the first bytes of a replica's own file.
func (f volumeFleet) expectFile(id cairn.ReplicaID, want string) {
	f.Helper()
	if data, err := os.ReadFile(f.stat(id).Root); !strings.HasPrefix(string(data), want) {
		f.Fatalf("the file of %s has %.5q, %v; want %q", id, data, err, want)
	}
}

// logPool fails some calls for write logs.
type logPool struct {
	*zfs.Pool
	statErr, deleteErr error
}

func (p *logPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	if strings.HasPrefix(string(id), "mirror-log-") && p.statErr != nil {
		return drivers.Object{}, p.statErr
	}
	return p.Pool.Stat(ctx, id)
}

func (p *logPool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	if strings.HasPrefix(string(id), "mirror-log-") && p.deleteErr != nil {
		return p.deleteErr
	}
	return p.Pool.Delete(ctx, id, epoch)
}

func (f volumeFleet) restartWithLogPool(node cairn.NodeID) *logPool {
	m := f.nodes[node]
	cfg, pool := m.actor.cfg, &logPool{Pool: m.pool.(*zfs.Pool)}
	cfg.Pools = map[cairn.PoolID]drivers.Pool{cairn.MakePoolID(node, "data"): pool}
	m.actor = New(cfg)
	return pool
}

func TestCrashLeavesLog(t *testing.T) {
	retype := &fsm.RetypeShare{Share: convertedVolume, Type: "dr"}
	revert := &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: "task"}
	for name, test := range map[string]func(staleVolume){
		"retype and back": func(f staleVolume) {
			f.retype("dr")
			f.expectFile("v1", "newer")
			f.write("third")
			f.retype("sync")
			f.awaitStandby("v2")
			f.createSnapshot("checkpoint")
			f.expectFile("v1", "third")
			f.expectFile("v2", "third")
		},
		"retype with a damaged log": func(f staleVolume) {
			pool := f.nodes[node1].pool.(volume.Pool)
			mustSucceed(f, volume.DeleteObject(f.Context(), pool, "mirror-log-v1"))
			f.mustApply(f, retype)
			f.await("the fault", func() bool { return strings.Contains(f.View().Replica("v1").Have.Fault.Message, "forces a replay") })
			_, err := volume.ReplayLog(f.Context(), pool, "v1", mirror.ReplayOptions{Force: true})
			mustSucceed(f, err)
			f.awaitStandby("v2")
		},
		"retype on a pool that cannot delete": func(f staleVolume) {
			pool := f.restartWithLogPool(node1)
			pool.deleteErr = io.ErrNoProgress
			f.mustApply(f, retype)
			f.await("the fault", func() bool { return strings.Contains(f.View().Replica("v1").Have.Fault.Message, "write log") })
			f.await("the export", func() bool {
				spec := f.nodes[node1].exporter.specs[drivers.ExportID{Replica: "v1"}]
				return spec.Root != "" && spec.Primary == nil
			})
			f.expectFile("v1", "newer")
			f.write("third")
			pool.deleteErr = nil
			f.awaitStandby("v2")
			f.expectFile("v1", "third")
		},
		"backup and restore during a retype": func(f staleVolume) {
			f.mustApply(f, retype)
			actor := f.nodes[node1].actor
			locker := Locker{Actor: actor, Wake: func(actors.Key) { go actor.yieldToLockRequest(f.Context(), "v1") }}
			read := locker.Read(f.Context(), "v1", func(TempSnapshot) error { return nil })
			write := locker.WriteDirectly(f.Context(), "v1", func(drivers.Object) error { return nil })
			if !errors.Is(read, cairn.ErrBusy) || !errors.Is(write, cairn.ErrBusy) {
				f.Errorf("Read() = %v, WriteDirectly() = %v; want ErrBusy", read, write)
			}
		},
		"promotion of a former mirror whose replay has failed": func(f staleVolume) {
			pool := f.restartWithLogPool(node2)
			pool.statErr, f.nodes[node1].isPartitioned = io.ErrNoProgress, true
			f.mustApply(f, retype)
			f.await("the seal", func() bool { return f.stat("v2").Sealed })
			pool.statErr = nil
			if f.reconcileNode(f.nodes[node2]); !f.stat("v2").Sealed {
				f.Error("the replay has left the replica writable")
			}
			f.mustApply(f, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: "v2", Epoch: 1, Keep: "kept", Forced: true}}})
			f.await("the takeover", func() bool { return f.View().Replica("v2").Settled() })
			f.expectFile("v2", "newer")
		},
		"new copy of a former mirror whose replay has failed": func(f staleVolume) {
			pool := f.restartWithLogPool(node2)
			pool.statErr = io.ErrNoProgress
			f.retype("dr")
			f.write("third")
			f.advanceOneSyncInterval()
			f.expectFile("v2", "older") // The data must not go before its log.
			pool.statErr = nil
			f.awaitStandby("v2")
			f.expectFile("v2", "third")
		},
		"preserved data": func(f staleVolume) {
			f.mustApply(f, retype)
			f.nodes[node1].isPartitioned = true
			f.await("the seal", func() bool { return f.stat("v2").Sealed })
			f.mustApply(f, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: "v2", Epoch: 1, Keep: "kept", Forced: true}}})
			f.nodes[node1].isPartitioned = false
			f.await("the diverged snapshot", func() bool { return f.View().Snapshot("kept") != nil })
			snapshots := f.stat("v1").Snapshots
			kept := snapshots[slices.IndexFunc(snapshots, func(s drivers.SnapshotObject) bool { return s.ID == "kept" })]
			if data, err := os.ReadFile(kept.Root); !strings.HasPrefix(string(data), "newer") {
				f.Errorf("the diverged snapshot has %.5q, %v", data, err)
			}
		},
		"orphan": func(f staleVolume) {
			share := cairn.Share{ID: "found", Project: "web", Name: "found", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "single", Size: mib}
			f.mustApply(f, &fsm.RemoveReplica{Replica: "v2"})
			m := f.nodes[node2]
			cfg, actor := m.actor.cfg, m.actor // An empty pool lets the row go, and retains the data.
			cfg.Pools = map[cairn.PoolID]drivers.Pool{f.stale.Pool: f.open(m)}
			m.actor = New(cfg)
			f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
			m.actor = actor
			mustSucceed(f, strayReplica{actor, "mirror-log-v2"}.cleanUp(f.Context(), true))
			f.mustApply(f, &fsm.CreateType{Type: cairn.ShareType{Name: "single", Format: cairn.FormatBlock}})
			f.runTask(&fsm.CreateShare{Share: share, Replicas: []fsm.Placement{{ID: "v2", Pool: f.stale.Pool}}, Adopt: "v2", Task: "task", Found: fsm.Found{Epoch: 1}})
			f.expectFile("v2", "newer")
		},
		"revert": func(f staleVolume) {
			f.runTask(revert)
			f.awaitStandby("v2")
			f.createSnapshot("checkpoint")
			f.expectFile("v1", "older")
			f.expectFile("v2", "older")
		},
		"import": func(f staleVolume) {
			locker := Locker{Actor: f.nodes[node1].actor, Wake: func(actors.Key) {}}
			f.await("the primary", func() bool { return locker.Actor.findPrimary("v1") != nil })
			sector, err := locker.ReceiveVolume(f.Context(), "v1", func(context.Context) error { f.write("third"); return nil })
			if !strings.HasPrefix(string(sector), "third") {
				f.Errorf("ReceiveVolume() = %.5q, %v", sector, err)
			}
		},
		"interrupted revert": func(f staleVolume) {
			// Report the check, because the actor would open the replica for it.
			f.mustApply(f, revert)
			row := f.View().Replica("v1")
			f.mustApply(f, &fsm.ReportReplica{Node: node1, Replica: "v1", Generation: row.Generation, Epoch: row.Epoch, Have: row.Have})
			f.restartWithLogPool(node1).deleteErr = io.ErrNoProgress
			f.nodes[node2].isPartitioned = true
			f.reconcileNode(f.nodes[node1])
			f.stopNode(f.nodes[node1])
			_, err := volume.ReplayLog(f.Context(), f.nodes[node1].pool.(volume.Pool), "v1", mirror.ReplayOptions{})
			mustSucceed(f, err)
			f.expectFile("v1", "older")
		},
	} {
		t.Run(name, func(t *testing.T) { withCrashedVolume(t, "sync", test) })
	}
}

func TestLogIsReplayedIfStateLacksRetype(t *testing.T) {
	withCrashedVolume(t, "dr", func(f staleVolume) {
		f.restartStaleNode(&fsm.RestoreState{Node: f.stale.Node})
		f.rejoinNode(f, f.fresh.Node)
		f.expectFile(f.View().Share(convertedVolume).Active, "newer")
	})
}

func TestForcedPromotionPreservesLog(t *testing.T) {
	withStaleVolume(t, func(t *testing.T, f staleVolume) {
		f.crash(f.fresh)
		f.expectFile(f.fresh.ID, "older")
		f.nodes[f.stale.Node].isPartitioned = false
		f.mustApply(t, &fsm.SetNodeState{Node: f.stale.Node, State: cairn.NodeUp})
		f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: f.stale.ID, Epoch: f.View().Replica(f.stale.ID).Epoch, Keep: "kept", Forced: true}}})
		if f.awaitStandby(f.fresh.ID); !slices.Contains(f.preservedData(), "newer") {
			t.Errorf("the diverged snapshots have %q", f.preservedData())
		}
	})
}

// A group snapshot pauses hosts after the lock, and fails if that takes half a second.
func TestLockAppliesLog(t *testing.T) {
	withCrashedVolume(t, "sync", func(f staleVolume) {
		actor := f.nodes[node1].actor
		f.await("the primary", func() bool { return actor.findPrimary("v1") != nil })
		f.awaitStandby("v2")
		for block := range int64(80) {
			mustSucceed(f, actor.findPrimary("v1").Write(f.Context(), []byte("third"), (79-block)*4096))
		}
		ctx, unlock := context.WithCancel(f.Context())
		defer unlock()
		locker := Locker{Actor: actor, Wake: func(actors.Key) { go actor.yieldToLockRequest(ctx, "v1") }}
		_, err := locker.Lock(ctx, []drivers.SnapshotRequest{{Replica: "v1", Epoch: f.View().Replica("v1").Epoch, Snapshot: tempSnapshotPrefix + "1"}})
		mustSucceed(f, err)
		f.expectFile("v1", "third")
	})
}
