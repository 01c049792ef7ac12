package replica

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// TestQuorumRecoveryPreservesNewerReplicas recovers a cluster on a node that was down while the
// share changed its active replica. "synced" reached the other standby, and "latest" did not.
func TestQuorumRecoveryPreservesNewerReplicas(t *testing.T) {
	remove := func(f *fleet, id cairn.NodeID) {
		f.mustApply(f, &fsm.RemoveNode{Node: id, Force: true})
		f.reconcileAllUntilStable()
	}
	for name, test := range map[string]struct {
		survivor  cairn.NodeID
		then      func(*fleet)
		served    string
		preserved string
	}{
		"the old active replica survives": {node1, func(f *fleet) {
			f.rejoinNode(f, "node-3")
			f.rejoinNode(f, "node-2")
		}, "old", "latest"},
		"only a standby returns": {node1, func(f *fleet) {
			remove(f, "node-2")
			f.rejoinNode(f, "node-3")
		}, "old", "synced"},
		"the survivor takes over": {"node-3", func(f *fleet) {
			f.failOver("r3", "kept")
			f.rejoinNode(f, node1)
			f.rejoinNode(f, "node-2")
		}, "old", "latest"},
		"the lost nodes are removed": {"node-3", func(f *fleet) {
			remove(f, node1)
			remove(f, "node-2")
		}, "old", ""},
		"the recorded active replica returns as a standby": {"node-3", func(f *fleet) {
			remove(f, "node-2")
			f.rejoinNode(f, node1)
		}, "synced", ""},
	} {
		for pools, open := range recoveryPools() {
			t.Run(name+" on "+pools, func(t *testing.T) {
				f := newFleetWithPools(t, 3, cairn.FailoverAuto, drivers.CapabilitiesOf(&memoryPool{}), open)
				f.writeData("old")
				f.advanceOneSyncInterval()
				saved := f.machine.Snapshot()
				lost := []cairn.NodeID{"node-2", node1}
				if f.partitionAndMarkDown(test.survivor); test.survivor == node1 {
					f.failOver("r2", "first")
					lost[1] = "node-3"
				} else {
					f.promoteReplica("r2")
				}
				f.writeData("synced")
				f.advanceOneSyncInterval()
				f.writeData("latest")

				f.restartWithState(saved, &fsm.RecoverQuorum{Lost: lost})
				f.rejoinNode(t, test.survivor)
				test.then(f)
				for range 3 {
					f.advanceOneSyncInterval()
				}
				share := f.View().Share(fleetShare)
				if got := f.replicaData(share.Active); f.writableNode() == nil || got != test.served {
					t.Errorf("the active replica has %q (fault %q), want it to serve %q", got, share.Fault.Message, test.served)
				}
				if test.preserved != "" && f.divergedData()[test.preserved] == "" {
					t.Errorf("diverged snapshots have %v, want %q", f.divergedData(), test.preserved)
				}
			})
		}
	}
}

func TestStaleStandbyDoesNotReplaceMovedReplica(t *testing.T) {
	for pools, open := range recoveryPools() {
		t.Run(pools, func(t *testing.T) {
			caps := drivers.CapabilitiesOf(&memoryPool{})
			f := newFleetWithPools(t, 2, cairn.FailoverManual, caps, open)
			f.writeData("old")
			f.advanceOneSyncInterval()
			saved := f.machine.Snapshot()
			f.addNode("node-3", caps)
			f.partitionAndMarkDown("node-2")
			f.mustApply(t, &fsm.AddReplica{Share: fleetShare, Replica: fsm.Placement{ID: "moved", Pool: cairn.MakePoolID("node-3", "data")}})
			f.advanceOneSyncInterval()
			f.promoteReplica("moved")
			f.mustApply(t, &fsm.RemoveReplica{Replica: "r1"})
			f.advanceOneSyncInterval()
			f.writeData("new")

			f.restoreClusterState(t, saved, "node-2")
			f.rejoinNode(t, node1)
			if fault := f.View().Share(fleetShare).Fault.Message; f.writableNode() != nil || !strings.Contains(fault, "may have moved") {
				t.Errorf("the stale standby is served, or the fault is %q", fault)
			}
		})
	}
}
