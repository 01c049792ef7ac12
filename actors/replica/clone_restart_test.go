package replica

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCloneStartsAgainWhenItsNodeDies(t *testing.T) {
	for name, want := range map[string]cairn.PoolID{"beside the snapshot": "node-2/data", "by a stream": "node-3/data"} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverAuto)
			f.addNode("node-3", drivers.CapabilitiesOf(&memoryPool{}))
			f.writeData("source")
			f.mustApply(t, newFleetSnapshotCommand("p1"))
			f.advanceOneSyncInterval()
			f.writeData("later")
			f.advanceOneSyncInterval()
			f.mustApply(t, &fsm.CreateShare{
				Share:    cairn.Share{ID: "c", Project: "web", Name: "c", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 128 * mib, Source: "p1"},
				Replicas: []fsm.Placement{{ID: "c1", Pool: "node-1/data"}, {ID: "c2", Pool: "node-2/data"}},
			})
			f.mustApply(t, &fsm.FreezePool{Pool: "node-2/data", Frozen: want != "node-2/data"})
			f.partitionAndMarkDown(node1)
			planner := placement.Planner{Free: func(cairn.PoolID) int64 { return -1 }}
			for range 2 { // The first command deletes the standby.
				pool, err := planner.PlaceNew(f.View(), f.View().Share("c"))
				mustSucceed(t, err)
				f.mustApply(t, &fsm.PlaceElsewhere{Share: "c", Task: "t", From: "c1", To: fsm.Placement{ID: "c3", Pool: pool}})
				f.reconcileAllUntilStable()
			}
			if s := f.View().Share("c"); s.Status != cairn.StatusAvailable || s.DesiredReplicas != 2 || f.View().Replica("c3").Pool != want {
				t.Fatalf("clone %+v in pool %s", s, f.View().Replica("c3").Pool)
			}
			f.bringNodeBackUp(node1)
			f.expectReplica("c3", cairn.ReplicaActive, "source")
			if r := f.View().Replica("c1"); r != nil {
				t.Errorf("the failed replica remains: %+v", r)
			}
		})
	}
}
