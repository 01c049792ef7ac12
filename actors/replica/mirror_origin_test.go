package replica

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Info makes the tests independent of the file system that they run on.
func (p interceptedPool) Info(ctx context.Context) (drivers.Info, error) {
	info, err := p.Pool.Info(ctx)
	info.CopiesClones = !p.f.sharesClones
	return info, err
}

// withChangedClone runs a test once the clone c has its own snapshot and changes.
func withChangedClone(t *testing.T, name string, test func(*cloneFleet)) {
	withCloneFleet(t, name, false, func(f *cloneFleet) {
		f.sharesClones = true
		clear(f.nodes[node2].actor.infos)
		mustSucceed(f, f.nodes[node1].actor.findPrimary("v1").Write(f.Context(), slices.Repeat([]byte{1}, int(mib/2)), mib/2))
		f.createSnapshot("s")
		f.clone("sync", "", node1, node2)
		f.awaitClone()
		f.awaitStandby("c2")
		primary := f.nodes[node1].actor.findPrimary("c1")
		mustSucceed(f, primary.Zero(f.Context(), drivers.Range{Start: mib - 4096, End: mib}, true))
		f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "own", Share: "c", Name: "own"}})
		f.await("the snapshot", func() bool { return f.View().Instance("own", "c2").Have == cairn.Present })
		mustSucceed(f, primary.Write(f.Context(), []byte("host"), 5*mib))
		test(f)
	})
}

// loseData empties the pool of node 2, and runs only the clone's actor until that waits.
func (f *cloneFleet) loseData() {
	f.Helper()
	node := f.nodes[node2]
	for _, id := range []cairn.ReplicaID{"c2", "v2"} {
		mustSucceed(f, node.actor.closeMirrorVolume(f.Context(), id))
		mustSucceed(f, volume.DeleteMetadata(f.Context(), node.pool, id))
		mustSucceed(f, volume.DeleteObject(f.Context(), node.pool, id))
	}
	f.runMirrorOfClone(10 * time.Second)
	if r := f.View().Replica("c2"); !r.Settled() || r.Have.Presence != cairn.Absent || f.View().Instance("own", "c2").Have != cairn.Absent {
		f.Fatalf("the mirror does not wait, or still lists its snapshot: %+v", r.Have)
	}
}

func (f *cloneFleet) runMirrorOfClone(d time.Duration) {
	for range 5 {
		_, _ = f.nodes[node2].actor.Reconcile(f.Context(), "c2")
		<-time.After(d / 5)
	}
}

func TestRebuiltMirrorClonesItsSourceAgain(t *testing.T) {
	for name, rebuild := range map[string]func(*cloneFleet) cairn.ReplicaID{
		"new disk": func(f *cloneFleet) cairn.ReplicaID { f.loseData(); return "c2" },
		"after a revert": func(f *cloneFleet) cairn.ReplicaID {
			f.mustApply(f, &fsm.RevertShare{ID: "c", Snapshot: "own", Task: "revert"})
			f.await("the revert", func() bool { return !f.View().Task("c").Running() })
			f.awaitStandby("c2")
			f.loseData()
			return "c2"
		},
		"new replica": func(f *cloneFleet) cairn.ReplicaID {
			f.mustApply(f, &fsm.RemoveReplica{Replica: "c2"})
			f.await("the removal", func() bool { return f.View().Replica("c2") == nil })
			f.mustApply(f, &fsm.AddReplica{Share: "c", Replica: fsm.Placement{ID: "c3", Pool: f.View().Replica("v2").Pool}})
			return "c3"
		},
	} {
		withChangedClone(t, name, func(f *cloneFleet) {
			id := rebuild(f)
			f.awaitStandby(id)
			f.checkEqualsC1(id)
			if status := f.nodes[node1].actor.MirrorStatus("c1"); f.stat(id).Source != "s" || status[len(status)-1].Total > mib/4 {
				f.Errorf("the mirror is a clone of %q, with the status %+v", f.stat(id).Source, status)
			}
		})
	}
}

func TestMirrorStopsWaitingForItsOrigin(t *testing.T) {
	for name, event := range map[string]func(*cloneFleet){
		"origin does not start": func(f *cloneFleet) { <-time.After(f.nodes[node2].actor.cfg.StepTimeout) },
		"origin is removed":     func(f *cloneFleet) { f.mustApply(f, &fsm.RemoveReplica{Replica: "v2"}) },
		"snapshot is deleted":   func(f *cloneFleet) { f.mustApply(f, &fsm.DeleteSnapshot{ID: "s"}) },
	} {
		withChangedClone(t, name, func(f *cloneFleet) {
			f.loseData()
			event(f)
			if f.runMirrorOfClone(time.Second); f.View().Replica("c2").Have.Presence != cairn.Present {
				f.Fatal("the mirror still waits")
			}
			f.awaitStandby("c2")
			f.checkEqualsC1("c2")
		})
	}
}
