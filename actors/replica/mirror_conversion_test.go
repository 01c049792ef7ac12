package replica

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/testkit/loggedimage"
)

const convertedVolume cairn.ShareID = "v"

// volumeFleet has a volume with the replicas v1 and v2 on simulated ZFS pools, whose standbys are
// sealed, and whose streams need a base that was received.
type volumeFleet struct{ *fleet }

type primaryExporter struct{ *memoryExporter }

func (primaryExporter) ServesPrimary() bool { return true }

func newVolumeFleet(t *testing.T) volumeFleet {
	caps := append(drivers.CapabilitiesOf(&zfs.Pool{}), cairn.CapLinkedClone)
	slices.Sort(caps)
	return newVolumeFleetWithPools(t, caps, func(m *fleetNode) drivers.Pool {
		machine, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 1 << 30})
		mustSucceed(t, err)
		pool, err := zfs.Open(t.Context(), zfs.Config{Dataset: "tank/cairn", PoolID: cairn.MakePoolID(m.id, "data"), Runner: machine, Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		t.Cleanup(func() { mustSucceed(t, pool.Close()) })
		return pool
	})
}

func newVolumeFleetWithPools(t *testing.T, caps []cairn.Capability, open func(*fleetNode) drivers.Pool) volumeFleet {
	f := volumeFleet{&fleet{TB: t, nodes: make(map[cairn.NodeID]*fleetNode), testState: newTestState(t, caps), open: open}}
	create := &fsm.CreateShare{Share: cairn.Share{ID: convertedVolume, Project: "web", Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "dr", Size: mib}}
	for i, id := range []cairn.NodeID{node1, "node-2"} {
		f.addNode(id, caps)
		m, pool := f.nodes[id], *f.View().Pool(cairn.MakePoolID(id, "data"))
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
		f.mustApply(t, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{pool}})
		cfg := m.actor.cfg
		cfg.Boot, cfg.Wake, cfg.DialMirror = "boot", func(actors.Key) {}, f.dialMirror
		cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolNBD: primaryExporter{m.exporter}}
		m.actor = New(cfg)
		t.Cleanup(func() { mustSucceed(t, m.actor.Close(context.Background())) })
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint("v", i+1)), Pool: pool.ID})
	}
	for _, replication := range []cairn.ReplicationType{cairn.ReplicationDR, cairn.ReplicationSync} {
		kind := cairn.ShareType{Name: string(replication), Format: cairn.FormatBlock, Replication: replication, Snapshots: true, Clone: true, Revert: true}
		if replication == cairn.ReplicationSync {
			kind.Specs = map[string]string{cairn.SpecMinCopies: "1"}
		}
		f.mustApply(t, &fsm.CreateType{Type: kind})
	}
	f.mustApply(t, create)
	f.awaitStandby("v2")
	return f
}

func (f volumeFleet) dialMirror(_ context.Context, node cairn.NodeID) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() { _ = mirror.Accept(f.Context(), theirs, f.nodes[node].actor) }() // The primary learns of a rejection.
	return ours, nil
}

// await runs the actors until isDone returns true. Mirrors catch up outside of their passes.
func (f volumeFleet) await(what string, isDone func() bool) {
	f.Helper()
	poll, timeout := time.NewTicker(5*time.Millisecond), time.After(time.Minute)
	defer poll.Stop()
	for {
		f.elapsed.Add(int64(defaultInterval))
		for _, m := range f.nodes {
			if !m.isPartitioned {
				f.reconcileNode(m)
			}
		}
		if isDone() {
			return
		}
		select {
		case <-poll.C:
		case <-timeout:
			f.Fatalf("waiting for %s: %+v", what, f.View().ShareConditions(f.View().Share(convertedVolume)))
		}
	}
}

func (f volumeFleet) awaitStandby(id cairn.ReplicaID) {
	f.Helper()
	f.await("the standby", func() bool { r := f.View().Replica(id); return r.DisplayState() == cairn.ReplicaInSync && r.Settled() })
}

func (f volumeFleet) stat(id cairn.ReplicaID) drivers.Object {
	object, err := f.nodes[f.View().Replica(id).Node].pool.Stat(f.Context(), id)
	mustSucceed(f, err)
	return object
}

// write changes the first bytes of v1, as its exporter would.
func (f volumeFleet) write(text string) {
	if primary := f.nodes[node1].actor.findPrimary("v1"); primary != nil {
		mustSucceed(f, primary.Write(f.Context(), []byte(text), 0))
		return
	}
	file, err := os.OpenFile(f.stat("v1").Root, os.O_WRONLY, 0)
	mustSucceed(f, err)
	defer file.Close()
	_, err = file.WriteString(text)
	mustSucceed(f, err)
}

// readData returns the contents of a replica's file, with the writes that its log has.
func (f volumeFleet) readData(id cairn.ReplicaID) ([]byte, error) {
	log, err := f.nodes[f.View().Replica(id).Node].pool.Stat(f.Context(), "mirror-log-"+id)
	if err != nil || f.View().MirrorSet(f.View().Replica(id).Share) == nil {
		return os.ReadFile(f.stat(id).Root)
	}
	return loggedimage.Read(f.stat(id).Root, log.Root, io.ReadAll)
}

func (f volumeFleet) hasData(id cairn.ReplicaID, text string) bool {
	data, err := f.readData(id)
	return err == nil && len(data) > len(text) && string(data[:len(text)]) == text
}

func (f volumeFleet) createSnapshot(id cairn.SnapshotID) {
	f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: convertedVolume, Name: string(id)}})
	f.await("the snapshot", func() bool { return f.View().Snapshot(id).Status == cairn.StatusAvailable })
}

func TestRetypeConvertsZFSStandby(t *testing.T) {
	f := newVolumeFleet(t)
	f.write("first")
	f.createSnapshot("received")
	f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
	f.awaitStandby("v2")
	f.write("second")
	f.createSnapshot("repeated")
	if got := readySnapshotIDs(f.stat("v2").Snapshots); !f.hasData("v2", "second") || !slices.Equal(got, []cairn.SnapshotID{"received", "repeated"}) {
		t.Errorf("the mirror lacks a write, or has the snapshots %v", got)
	}

	f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "dr"})
	f.awaitStandby("v2")
	f.write("third")
	f.await("an incremental stream", func() bool { return f.hasData("v2", "third") })
	if n := len(slices.Collect(f.View().SnapshotsOf(convertedVolume))); n != 2 {
		t.Errorf("the volume has %d snapshots, want no diverged one", n)
	}
	for _, m := range f.nodes {
		if objects, err := m.pool.List(t.Context()); err != nil || len(objects) != 1 {
			t.Errorf("the pool of %s has %v (%v), want no metadata", m.id, objects, err)
		}
	}
}

// TestForcedFailoverRevertsAsyncStandby promotes a standby in the middle of a transfer.
func TestForcedFailoverRevertsAsyncStandby(t *testing.T) {
	f := newVolumeFleet(t)
	f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
	pool := f.View().Replica("v2").Pool
	f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
	f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
	f.mustApply(t, &fsm.AddReplica{Share: convertedVolume, Replica: fsm.Placement{ID: "far", Pool: pool}, IsAsync: true})
	f.awaitStandby("far")
	f.write("whole")
	newest := f.querySyncState("far").Newest
	f.await("the next sync point", func() bool { return f.querySyncState("far").Newest > newest && len(f.stat("far").Snapshots) == 1 })

	standby := f.nodes["node-2"]
	_, err := standby.actor.findMirrorVolume("far").RawFiles().Data.File.WriteAt([]byte("half"), 0)
	mustSucceed(t, err)
	f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: "far", Epoch: 1, Snapshot: newest, Forced: true}}})
	f.awaitStandby("v1")
	if standby.actor.findPrimary("far") == nil || !f.hasData("far", "whole") {
		t.Error("the standby does not serve its newest sync point")
	}
}

func TestFormerMirrorTakesOverWithItsData(t *testing.T) {
	f := newVolumeFleet(t)
	f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
	f.awaitStandby("v2")
	f.write("mirrored")
	f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "dr"})
	f.nodes[node1].isPartitioned = true
	f.await("the seal", func() bool { return f.stat("v2").Sealed })
	f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: "v2", Epoch: 1, Keep: "kept", Forced: true}}})
	f.nodes[node1].isPartitioned = false
	f.await("the takeover and the diverged snapshot", func() bool { return !f.stat("v2").Sealed && f.View().Snapshot("kept") != nil })
	if !f.hasData("v2", "mirrored") {
		t.Error("the former mirror has lost a write")
	}
}
