package replica

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// setPoolFault registers a node's only pool again, with the given fault or without one.
func (f *fleet) setPoolFault(id cairn.NodeID, fault cairn.Fault) {
	f.Helper()
	row := *f.View().Pool(cairn.MakePoolID(id, "data"))
	row.Fault = fault
	f.mustApply(f, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{row}})
}

// TestMissingPoolIsNotTouched checks that a node does not use a returned disk while the cluster may
// still fail over its shares. The replica then follows the new active replica and preserves the
// data that only it has.
func TestMissingPoolIsNotTouched(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("only here")
	f.setPoolFault(node1, cairn.Fault{Code: cairn.FaultPool, Message: "storage is missing"})
	f.restartNode(f.nodes[node1])
	f.advanceOneSyncInterval()
	if m := f.writableNode(); m != nil {
		t.Errorf("%s exports from a pool that the cluster considers missing", m.id)
	}
	told := f.querySyncState("r2")
	result, err := f.Apply(t.Context(), fsm.Meta{At: 1}, &fsm.FailoverShares{Failovers: []fsm.Failover{{
		Share: fleetShare, Replica: "r2", Epoch: f.View().Replica("r2").Epoch, Snapshot: told.Newest, Keep: "kept", Missing: true,
	}}})
	if err != nil || result.Err != nil || result.Each[0] != nil {
		t.Fatal(err, result.Err, result.Each)
	}
	f.reconcileAllUntilStable()
	f.expectReplica("r2", cairn.ReplicaActive, "synced")
	f.writeData("new")
	f.setPoolFault(node1, cairn.Fault{})
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	if f.nodes[node1].disk.objects["r1"].snapshots["kept"] != "only here" {
		t.Error("the data that only the old disk had was not preserved")
	}
}

// TestLostDiskHasNothingToPreserve checks that a former active replica whose disk was lost is
// reseeded without a diverged snapshot.
func TestLostDiskHasNothingToPreserve(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("lost")
	f.partitionAndMarkDown(node1)
	f.failOver("r2", "kept")
	f.writeData("new")
	delete(f.nodes[node1].disk.objects, "r1")
	f.bringNodeBackUp(node1)
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	if snap := f.View().Snapshot("kept"); snap != nil {
		t.Errorf("unexpected diverged snapshot: %+v", snap)
	}
}
