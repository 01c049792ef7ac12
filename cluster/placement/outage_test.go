package placement

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCreationDuringOutage(t *testing.T) {
	down := func(node cairn.NodeID) fsm.Command { return &fsm.SetNodeState{Node: node, State: cairn.NodeDown} }
	failed := *newZonedCluster(t, "abc").machine.View().Pool("n3/data")
	failed.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "input/output error"}
	old := &fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "a", CommandVersion: 8}}
	for _, test := range []struct {
		name, nodes, typeName string
		outage                []fsm.Command
		placed, desired       int // 0 if the request is rejected
	}{
		{"node down", "abc", cairn.MirroredType, []fsm.Command{down("n3")}, 2, 3},
		{"node drained", "abc", cairn.MirroredType, []fsm.Command{&fsm.DrainNode{Node: "n3", Draining: true}}, 2, 3},
		{"node blamed", "abc", cairn.MirroredType, []fsm.Command{&fsm.SetNetworkFault{Node: "n3", Peers: []cairn.NodeID{"n1", "n2"}, IsBlamed: true}}, 2, 3},
		{"pool failed", "abc", cairn.MirroredType, []fsm.Command{&fsm.RegisterPools{Node: "n3", Pools: []cairn.Pool{failed}}}, 2, 3},
		{"spare node", "abcd", cairn.MirroredType, []fsm.Command{down("n3")}, 3, 3},
		{"asynchronous", "ab", cairn.ReplicatedType, []fsm.Command{down("n2")}, 1, 2},
		{"fewer than min_copies", "abc", cairn.MirroredType, []fsm.Command{down("n2"), down("n3")}, 0, 0},
		{"no third node", "ab", cairn.MirroredType, nil, 0, 0},
		{"no second node", "a", cairn.ReplicatedType, nil, 0, 0},
		{"pool frozen", "abc", cairn.MirroredType, []fsm.Command{&fsm.FreezePool{Pool: "n3/data", Frozen: true}}, 0, 0},
		{"node not upgraded", "abc", cairn.MirroredType, []fsm.Command{old, down("n3")}, 0, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newZonedCluster(t, test.nodes)
			for _, c := range test.outage {
				f.mustApply(t, c)
			}
			c, kind := newCreation("v", test.typeName), cairn.FailoverType(test.typeName)
			req := Request{Fit: fsm.Fit{Type: kind, Protocol: c.Share.Protocol}}
			if _, largest, err := CapacityDuringOutages(f.machine.View(), req, kind.DefaultReplicas(), f.candidates()); err != nil || (largest > 0) != (test.placed > 0) {
				t.Errorf("the largest share has %d bytes (%v)", largest, err)
			}
			share, err := f.create(t, c)
			if (err != nil) != (test.placed == 0) {
				t.Fatalf("error: %v", err)
			}
			if err != nil {
				return
			}
			if placed := len(NodesOf(f.machine.View(), share)); placed != test.placed || int(share.DesiredReplicas) != test.desired {
				t.Errorf("%d of %d replicas, want %d of %d", placed, share.DesiredReplicas, test.placed, test.desired)
			}
		})
	}
}

// A node may die before the cluster has noticed it, and all other nodes already have a replica.
func TestFailedCreationContinuesOnStandby(t *testing.T) {
	f := newZonedCluster(t, "abc")
	view := f.machine.View
	share, err := f.create(t, newCreation("v", cairn.MirroredType))
	if err != nil {
		t.Fatal(err)
	}
	failed := view().Replica(share.Active)
	f.mustApply(t, &fsm.SetNodeState{Node: failed.Node, State: cairn.NodeDown})
	pool, err := newPlanner().PlaceNew(view(), view().Share("v"))
	if err != nil {
		t.Fatal(err)
	}
	f.mustApply(t, &fsm.PlaceElsewhere{Share: "v", Task: "t", From: failed.ID, To: fsm.Placement{ID: "new", Pool: pool}})
	share = view().Share("v")
	if active := view().Replica(share.Active); active.Pool != pool || !share.Fault.Healthy() || active.Epoch <= failed.Epoch {
		t.Errorf("share %+v has the active replica %+v", share, active)
	}
	if old := view().Replica(failed.ID); old.Want.Presence != cairn.Absent || share.DesiredReplicas != 3 {
		t.Errorf("the failed replica is %+v, and %d are desired", old, share.DesiredReplicas)
	}
}

func TestFailedCreationStaysInItsZone(t *testing.T) {
	f, c := newZonedCluster(t, "abb"), newCreation("v", cairn.VolumeType)
	c.Zone = "b"
	share, err := f.create(t, c)
	if err != nil {
		t.Fatal(err)
	}
	view := f.machine.View
	f.mustApply(t, &fsm.SetNodeState{Node: view().Replica(share.Active).Node, State: cairn.NodeDown})
	pool, err := newPlanner().PlaceNew(view(), view().Share("v"))
	if err != nil || pool == "n1/data" {
		t.Fatalf("got pool %q (%v), want one in zone b", pool, err)
	}
	f.mustApply(t, &fsm.PlaceElsewhere{Share: "v", Task: "t", From: share.Active, To: fsm.Placement{ID: "new", Pool: pool}})
}
