package replica

import (
	"context"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// hungSnapshotPool is a pool on which a CreateSnapshot has timed out and is still running.
type hungSnapshotPool struct{ faultyPool }

func (p hungSnapshotPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := p.faultyPool.Stat(ctx, id)
	object.Busy = true
	return object, err
}

func (hungSnapshotPool) DeleteSnapshot(context.Context, cairn.ReplicaID, uint64, cairn.SnapshotID) error {
	return cairn.ErrTimeout
}

// TestSnapshotRowOutlivesHungCreation checks that a deleted snapshot keeps its row while a hung
// call may still create it. Nothing would delete a complete snapshot that has no row.
func TestSnapshotRowOutlivesHungCreation(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	pool := faultyPool{f.pool, f.faults}
	f.actor.SetPool(poolOne, hungSnapshotPool{pool})
	f.mustApply(t, newSnapshotCommand("a", "p1"))
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "p1"})
	if err := f.reconcileOnce("a"); err == nil || f.View().Snapshot("p1") == nil {
		t.Fatalf("during the hang: error %v, row %v; want both", err, f.View().Snapshot("p1"))
	}

	// The hung call completes.
	if _, err := f.pool.CreateSnapshot(t.Context(), "r-a", f.replicaRow("a").Epoch, "p1"); err != nil {
		t.Fatal(err)
	}
	f.actor.SetPool(poolOne, pool)
	f.reconcileShareUntilStable("a")
	object, err := f.pool.Stat(t.Context(), "r-a")
	if row := f.View().Snapshot("p1"); err != nil || len(object.Snapshots) > 0 || row != nil {
		t.Errorf("after the hang: error %v, snapshots %v, row %v; want none", err, object.Snapshots, row)
	}
}
