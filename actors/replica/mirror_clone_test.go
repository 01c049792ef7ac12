package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

const node2 cairn.NodeID = "node-2"

// cloneFleet has a synchronous volume that starts with "source". Its clone c has c1 and perhaps c2.
type cloneFleet struct {
	volumeFleet
	// intercept replaces the pool's cloning of a replica on directory pools.
	intercept map[cairn.ReplicaID]func(clone func() error) error
	// cannotRevert lists the replicas whose revert fails on directory pools, after its check.
	cannotRevert []cairn.ReplicaID
	sharesClones bool // whether directory pools claim to have reflinks
}

type interceptedPool struct {
	*dir.Pool
	f *cloneFleet
}

func (p interceptedPool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, id cairn.SnapshotID) (object drivers.Object, err error) {
	intercept := p.f.intercept[spec.ID]
	if intercept == nil {
		return p.Pool.Clone(ctx, spec, source, id)
	}
	err = intercept(func() error { object, err = p.Pool.Clone(ctx, spec, source, id); return err })
	return object, err
}

func (p interceptedPool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, to cairn.SnapshotID) error {
	if slices.Contains(p.f.cannotRevert, id) {
		return syscall.EIO
	}
	return p.Pool.Revert(ctx, id, epoch, to)
}

func withCloneFleet(t *testing.T, name string, isZFS bool, test func(*cloneFleet)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &cloneFleet{intercept: map[cairn.ReplicaID]func(func() error) error{}}
			if isZFS {
				f.volumeFleet = newVolumeFleet(t)
			} else {
				f.volumeFleet = newVolumeFleetWithPools(t, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
					pool, err := dir.Open(t.Context(), dir.Config{Path: scratchDir(t), PoolID: cairn.MakePoolID(m.id, "data")})
					mustSucceed(t, err)
					t.Cleanup(func() { mustSucceed(t, pool.Close()) })
					return interceptedPool{pool, f}
				})
			}
			f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
			f.awaitStandby("v2")
			f.await("the checksums", func() bool {
				return f.nodes[node1].actor.FindMirror("v1").Checksums().Uncertain+f.nodes[node2].actor.FindMirror("v2").Checksums().Uncertain == 0
			})
			f.write("source")
			test(f)
		})
	})
}

// clone starts a larger clone of the snapshot s or, if there is none, of the volume.
func (f *cloneFleet) clone(kind string, from cairn.ReplicaID, nodes ...cairn.NodeID) {
	create := fsm.CreateShare{Share: cairn.Share{
		ID: "c", Project: "web", Name: "c", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind, Size: 12 * mib, Source: "s",
	}}
	if f.View().Snapshot("s") == nil {
		create.Share.CopyOf = convertedVolume
	}
	for i, node := range nodes {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint("c", i+1)), Pool: cairn.MakePoolID(node, "data")})
	}
	f.mustApply(f, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: create}, From: from})
}

func (f *cloneFleet) awaitClone() {
	f.Helper()
	f.await("the clone", func() bool { return f.View().Share("c").Status == cairn.StatusAvailable })
}

// checkMirror checks that a mirror becomes equal to c1 by comparing a number of bytes.
func (f *cloneFleet) checkMirror(id cairn.ReplicaID, compared int64) {
	f.Helper()
	f.awaitStandby(id)
	f.checkEqualsC1(id)
	for _, status := range f.nodes[node1].actor.MirrorStatus("c1") {
		if status.Replica == id && status.Total != compared {
			f.Errorf("replica %s has compared %d bytes, want %d", id, status.Total, compared)
		}
	}
}

func (f *cloneFleet) checkEqualsC1(id cairn.ReplicaID) {
	f.Helper()
	first, err1 := f.readData("c1")
	other, err2 := f.readData(id)
	if mustSucceed(f, errors.Join(err1, err2)); !bytes.Equal(first, other) || !f.hasData(id, "source") {
		f.Errorf("replica %s differs from c1 or from the source", id)
	}
}

// damage changes the first block of a replica behind its checksums.
func (f *cloneFleet) damage(id cairn.ReplicaID) {
	time.Sleep(time.Minute) // A checkpoint moves the block from the log to the file.
	mustSucceed(f, f.nodes[f.View().Replica(id).Node].actor.findMirrorVolume(id).RawFiles().Data.Write(f.Context(), []byte("rotten"), 0))
}

func TestMirrorsCloneTheirOwnSnapshots(t *testing.T) {
	for name, c := range map[string]struct{ isZFS, isCopy, isLate bool }{
		"snapshot":        {},
		"snapshot on ZFS": {isZFS: true},
		"volume":          {isCopy: true},
		"snapshot, late":  {isLate: true},
		"volume, late":    {isCopy: true, isLate: true},
	} {
		withCloneFleet(t, name, c.isZFS, func(f *cloneFleet) {
			if !c.isCopy {
				f.createSnapshot("s")
				f.write("later")
			}
			f.nodes[node2].isPartitioned = c.isLate
			f.clone("sync", "", node1, node2)
			f.awaitClone()
			var written int64
			if c.isLate {
				mustSucceed(f, f.nodes[node1].actor.findPrimary("c1").Write(f.Context(), []byte("host"), 5*mib))
				f.nodes[node2].isPartitioned, written = false, changes.UnitSize
				_, err := f.nodes[node2].actor.Reconcile(f.Context(), "v2") // It must retain the snapshot.
				mustSucceed(f, err)
			}
			f.checkMirror("c2", written)

			pool := f.View().Replica("c2").Pool
			f.mustApply(f, &fsm.RemoveReplica{Replica: "c2"})
			f.await("the removal", func() bool { return f.View().Replica("c2") == nil })
			f.mustApply(f, &fsm.AddReplica{Share: "c", Replica: fsm.Placement{ID: "c3", Pool: pool}})
			f.checkMirror("c3", mib+written)
			if left := slices.Collect(f.View().InstancesOf("s")); c.isCopy && len(left) > 0 {
				f.Errorf("%d temporary snapshots remain", len(left))
			}
		})
	}
}

func TestReplicaThatCannotCloneIsCompared(t *testing.T) {
	noSpace := func(func() error) error { return cairn.ErrNoSpace }
	interrupted := func(clone func() error) error { return errors.Join(clone(), cairn.ErrTimeout) }
	for name, c := range map[string]struct {
		replica   cairn.ReplicaID
		intercept func(func() error) error
		compared  int64 // A complete clone has the bookmark of its source.
	}{
		"no space for the data":      {"c2", noSpace, mib},
		"no space for the checksums": {"mirror-sums-c2", noSpace, mib},
		"mirror is not marked":       {"c2", interrupted, 0},
		"primary is not marked":      {"c1", interrupted, 0},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			f.createSnapshot("s")
			f.intercept[c.replica] = c.intercept
			f.clone("sync", "", node1, node2)
			f.checkMirror("c2", c.compared)
		})
	}
}

func TestRevertOfCloneReachesItsMirror(t *testing.T) {
	withCloneFleet(t, "before an era has settled", false, func(f *cloneFleet) {
		f.clone("sync", "", node1, node2)
		f.awaitClone()
		f.awaitStandby("c2")
		f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "own", Share: "c", Name: "own"}})
		f.await("the snapshot", func() bool { return f.View().Snapshot("own").Status == cairn.StatusAvailable })
		mustSucceed(f, f.nodes[node1].actor.findPrimary("c1").Write(f.Context(), []byte("host"), 0))
		f.mustApply(f, &fsm.RevertShare{ID: "c", Snapshot: "own", Task: "revert"})
		f.await("the revert", func() bool { return !f.View().Task("c").Running() })
		f.checkMirror("c2", changes.UnitSize)
	})
}

func TestCloneDoesNotInheritDamage(t *testing.T) {
	for name, c := range map[string]struct {
		kind   string
		nodes  []cairn.NodeID
		from   cairn.ReplicaID
		isCopy bool
	}{
		"all replicas clone":     {kind: "sync", nodes: []cairn.NodeID{node1, node2}},
		"all clone a volume":     {kind: "sync", nodes: []cairn.NodeID{node1, node2}, isCopy: true},
		"only the primary":       {kind: "sync", nodes: []cairn.NodeID{node1}},
		"unreplicated":           {kind: "dr", nodes: []cairn.NodeID{node1}},
		"unreplicated, a volume": {kind: "dr", nodes: []cairn.NodeID{node1}, isCopy: true},
		"another pool":           {kind: "dr", nodes: []cairn.NodeID{node2}, from: "v1"},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			if f.damage("v1"); !c.isCopy {
				f.createSnapshot("s")
			}
			f.clone(c.kind, c.from, c.nodes...)
			if f.awaitClone(); len(c.nodes) > 1 {
				f.awaitStandby("c2")
				data := make([]byte, len("source"))
				if err := f.nodes[node1].actor.findPrimary("c1").Read(f.Context(), data, 0); err != nil || string(data) != "source" {
					f.Errorf("Read() = %q, %v", data, err)
				}
			}
			if !f.hasData("c1", "source") {
				f.Error("the clone is damaged")
			}
		})
	}
	withCloneFleet(t, "no good copy", false, func(f *cloneFleet) {
		f.damage("v1")
		f.damage("v2")
		f.createSnapshot("s")
		f.clone("dr", "", node1)
		f.reconcileAllUntilStable()
		if share := f.View().Share("c"); share.Status != cairn.StatusCreating || !strings.Contains(share.Fault.Message, "bytes 0-4095") {
			f.Errorf("the clone is %s with the fault %+v", share.Status, share.Fault)
		}
	})
}

func TestLinkedMirrorReleasesItsSource(t *testing.T) {
	withCloneFleet(t, "removal", true, func(f *cloneFleet) {
		f.createSnapshot("s")
		f.clone("sync", "", node1, node2)
		f.awaitClone()
		f.awaitStandby("c2")
		f.mustApply(f, &fsm.RemoveReplica{Replica: "v2"})
		f.await("the removal of the source", func() bool { return f.View().Replica("v2") == nil })
		f.checkMirror("c2", 0)
		f.mustApply(f, &fsm.RemoveReplica{Replica: "c2"})
		f.await("the removal of the clone", func() bool { return f.View().Replica("c2") == nil })
		if objects, err := f.nodes[node2].pool.List(f.Context()); err != nil || len(objects) > 0 {
			f.Errorf("the pool still has %v (%v)", objects, err)
		}
	})
}

func TestStreamTricklesUntilItIsVerified(t *testing.T) {
	for want, verdict := range map[string]error{"stream": nil, "strea": cairn.ErrCorrupt} {
		synctest.Test(t, func(t *testing.T) {
			var got strings.Builder
			send := func(_ context.Context, w io.Writer) error { _, err := io.WriteString(w, "stream"); return err }
			err := sendVerified(t.Context(), &got, send, func(context.Context) error { time.Sleep(time.Hour); return verdict })
			if got.String() != want || !errors.Is(err, verdict) {
				t.Errorf("sent %q (%v), want %q (%v)", &got, err, want, verdict)
			}
		})
	}
}
