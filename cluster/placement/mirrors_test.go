package placement

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCloneAvoidsFaultyReplica(t *testing.T) {
	f := newTestCluster(t, 3)
	view := f.machine.View
	kind := cairn.ShareType{
		Name: "sync", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true,
		Specs: map[string]string{cairn.SpecMinCopies: "1"},
	}
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: "v", Project: cairn.DefaultProject, Name: "v", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind.Name, Size: 1 << 20,
	}}
	for _, node := range []cairn.NodeID{"n3", "n1", "n2"} {
		pool := *view().Pool(cairn.MakePoolID(node, "data"))
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
		f.mustApply(t, &fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID("v-" + node), Pool: pool.ID})
	}
	report := func(id cairn.ReplicaID, fault cairn.Fault, snapshots ...fsm.SnapshotHave) {
		r := view().Replica(id)
		f.mustApply(t, &fsm.ReportReplica{
			Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Snapshots: snapshots,
			Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, Fault: fault},
		})
	}
	f.mustApply(t, &fsm.CreateType{Type: kind})
	f.mustApply(t, create)
	report("v-n3", cairn.Fault{})
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "v", Name: "s"}})
	for _, r := range create.Replicas {
		report(r.ID, cairn.Fault{}, fsm.SnapshotHave{Snapshot: "s", Have: cairn.Present})
	}
	report("v-n1", cairn.Fault{Code: cairn.FaultUnknown, Message: "the file is truncated"})

	for _, count := range []int{1, 3} {
		set := replicaSet{candidates: f.candidates(), count: count, view: view()}
		req := Request{Fit: fsm.Fit{Protocol: cairn.ProtocolNBD, Type: view().Type(kind.Name)}, Size: 1 << 20}
		if count > 1 {
			set.sources = set.findCloneSources(view().Share("v"), "s")
		} else {
			req.Far = []Neighbour{{"the primary", []cairn.NodeID{"n3"}}}
		}
		if pools, _, err := set.placeClone(req, view(), "s"); err != nil || pools[0] == cairn.MakePoolID("n1", "data") {
			t.Errorf("a clone with %d replicas is placed in %v (%v)", count, pools, err)
		}
	}
}
