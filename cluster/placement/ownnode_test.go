package placement

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// addEmptyPool gives a node the second pool "new".
func (f *testCluster) addEmptyPool(t *testing.T, node cairn.NodeID) {
	old := *f.machine.View().Pool(cairn.MakePoolID(node, "data"))
	added := old
	added.ID, added.Name = cairn.MakePoolID(node, "new"), "new"
	f.mustApply(t, &fsm.RegisterPools{Node: node, Pools: []cairn.Pool{old, added}})
}

func TestMovesUseOtherPoolsOfTheirNode(t *testing.T) {
	for name, c := range map[string]struct {
		nodes  int
		change fsm.Command
		want   cairn.PoolID
	}{
		"no other node has room":   {3, &fsm.FreezePool{Pool: "n1/data"}, "n1/new"},
		"another node has room":    {4, &fsm.FreezePool{Pool: "n1/data"}, "n4/data"},
		"only the pool is emptied": {4, &fsm.FreezePool{Pool: "n1/data", Frozen: true}, "n1/new"},
		"the node is emptied":      {3, &fsm.DrainNode{Node: "n1", Draining: true}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTestCluster(t, c.nodes)
			f.createShare(t, "a", gib, 2, 1, 3)
			f.addEmptyPool(t, "n1")
			f.mustApply(t, c.change)
			v := f.machine.View()
			var got cairn.PoolID
			pool, err := Place(OpenMoveRequest(v, v.Share("a"), v.Replica("a-1"), f.candidates()), f.candidates())
			if err == nil {
				got = pool.ID
			}
			if got != c.want {
				t.Errorf("a move goes to %q, want %q: %v", got, c.want, err)
			}
			if got, err := newPlanner().PlaceRepair(v, v.Share("a"), v.Replica("a-1"), 0); got != c.want {
				t.Errorf("a repair goes to %q, want %q: %v", got, c.want, err)
			}
		})
	}
}

func TestRebalanceUsesNewDisksOfThreeNodes(t *testing.T) {
	f := newTestCluster(t, 3)
	for _, name := range []string{"a", "b", "c", "d"} {
		f.createShare(t, name, 20*gib, 1, 2, 3)
	}
	for _, node := range []cairn.NodeID{"n1", "n2", "n3"} {
		f.addEmptyPool(t, node)
	}
	shifts := Balance(f.machine.View(), f.candidates())
	if len(shifts) != 4 || slices.ContainsFunc(shifts, func(s Shift) bool { return s.To != cairn.MakePoolID(s.From.Node, "new") }) {
		t.Errorf("shifts %+v, want one of each share, within its node", shifts)
	}
}

func TestRemovedSpareIsReportedIfThereIsRoom(t *testing.T) {
	for zones, want := range map[string]cairn.Health{"mm": cairn.HealthHealthy, "mmm": cairn.HealthAtRisk} {
		f := newZonedCluster(t, zones)
		share := newCreation("a", cairn.ReplicatedType).Share
		share.Format = cairn.FormatFiles
		id := share.ID
		f.mustApply(t, &fsm.CreateShare{Share: share, Replicas: []fsm.Placement{{ID: "a-1", Pool: "n1/data"}, {ID: "a-2", Pool: "n2/data"}}})
		f.reportCreated(t, id)
		f.mustApply(t, &fsm.DrainNode{Node: "n2", Draining: true})
		f.mustApply(t, &fsm.RemoveReplica{Replica: "a-2"})
		v := f.machine.View()
		if own, all := ShareConditions(v, v.Share(id)), slices.Collect(Conditions(v)); cairn.HealthOf(own) != want || cairn.HealthOf(all) != want {
			t.Errorf("%d nodes: conditions %+v and %+v, want %s", len(zones), own, all, want)
		}
	}
}

func TestRepairAvoidsNodesThatCannotServe(t *testing.T) {
	for name, c := range map[string]struct {
		failing []cairn.NodeID
		isDown  bool // The standby's node n2 is down.
		want    cairn.PoolID
	}{
		"a node can serve":     {[]cairn.NodeID{"n2", "n3"}, false, "n4/data"},
		"the other can serve":  {[]cairn.NodeID{"n2", "n4"}, false, "n3/data"},
		"no node is better":    {[]cairn.NodeID{"n2", "n3", "n4"}, false, ""},
		"any copy beats none":  {[]cairn.NodeID{"n2", "n3", "n4"}, true, "n3/data"},
		"a rebuild prefers it": {[]cairn.NodeID{"n3"}, true, "n4/data"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTestCluster(t, 4)
			for old := range f.machine.View().Pools() {
				pool := *old
				pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
				f.mustApply(t, &fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
			}
			f.mustApply(t, &fsm.CreateShare{
				Share:    cairn.Share{ID: "a", Project: cairn.DefaultProject, Name: "a", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.MirroredType, Size: gib},
				Replicas: []fsm.Placement{{ID: "a-1", Pool: "n1/data"}, {ID: "a-2", Pool: "n2/data"}},
			})
			check := f.machine.View().ServiceChecks(f.machine.View().Share("a"))[0]
			for _, node := range c.failing {
				f.mustApply(t, &fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{{Node: node, ID: check, Owner: string(node), Message: "broken"}}})
			}
			if c.isDown {
				f.mustApply(t, &fsm.SetNodeState{Node: "n2", State: cairn.NodeDown})
			}
			v := f.machine.View()
			if got, err := newPlanner().PlaceRepair(v, v.Share("a"), v.Replica("a-2"), 0); got != c.want {
				t.Errorf("the standby goes to %q, want %q: %v", got, c.want, err)
			}
		})
	}
}
