package placement

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// newZonedCluster returns a cluster that serves volumes, with one node for each letter of zones.
func newZonedCluster(t *testing.T, zones string) *testCluster {
	f := newTestCluster(t, len(zones))
	for i, zone := range zones {
		node := *f.machine.View().Node(cairn.NodeID(fmt.Sprint("n", i+1)))
		node.Zone = string(zone)
		f.mustApply(t, &fsm.RegisterNode{Node: node})
		pool := *f.machine.View().Pool(cairn.MakePoolID(node.ID, "data"))
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
		f.mustApply(t, &fsm.RegisterPools{Node: node.ID, Pools: []cairn.Pool{pool}})
	}
	return f
}

// idResolver finds shares by their IDs.
type idResolver struct{ Resolver }

func (idResolver) FindShare(v *fsm.View, id string) (*cairn.Share, error) {
	return v.Share(cairn.ShareID(id)), nil
}

func newPlanner() *Planner { return &Planner{Free: func(cairn.PoolID) int64 { return -1 }} }

func newCreation(name, typeName string) *Creation {
	c := &Creation{Share: cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Type: typeName, Size: gib, Protocol: cairn.ProtocolNBD}}
	if typeName == cairn.ReplicatedType {
		c.Share.Protocol = cairn.ProtocolWebDAV
	}
	return c
}

// create places and creates a share.
func (f *testCluster) create(t *testing.T, c *Creation) (*cairn.Share, error) {
	t.Helper()
	cmd, err := newPlanner().Create(f.machine.View(), c, idResolver{})
	if err != nil {
		return nil, err
	}
	f.mustApply(t, cmd)
	return f.machine.View().Share(c.Share.ID), nil
}

// createMirrored creates an available volume of the type mirrored on the given nodes.
func (f *testCluster) createMirrored(t *testing.T, share cairn.Share, nodes ...int) *cairn.Share {
	t.Helper()
	share.Format = cairn.FormatBlock
	c := &fsm.CreateShare{Share: share}
	var ids []cairn.ReplicaID
	for _, n := range nodes {
		ids = append(ids, cairn.ReplicaID(fmt.Sprint(share.ID, "-", n)))
		c.Replicas = append(c.Replicas, fsm.Placement{ID: ids[len(ids)-1], Pool: cairn.MakePoolID(cairn.NodeID(fmt.Sprint("n", n)), "data")})
	}
	f.mustApply(t, c)
	view := f.machine.View
	report := func(id cairn.ReplicaID) {
		r := view().Replica(id)
		f.mustApply(t, &fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: share.Size}})
	}
	for _, id := range ids {
		report(id)
	}
	f.mustApply(t, &fsm.ChangeMirrors{Node: view().Replica(ids[0]).Node, Replica: ids[0], Version: view().MirrorSet(share.ID).Version, Mirrors: ids[1:]})
	report(ids[0])
	return view().Share(share.ID)
}

func (f *testCluster) sortedZones(share *cairn.Share) string {
	return strings.Join(slices.Sorted(slices.Values(zonesOf(f.machine.View(), share))), "")
}

func TestNewSharesSpreadOverZones(t *testing.T) {
	for _, test := range []struct{ nodes, zone, want string }{
		{"aabbcc", "", "abc"},
		{"aaaab", "", "aab"},
		{"aaabc", "a", "aaa"},
	} {
		f := newZonedCluster(t, test.nodes)
		for i := range 12 {
			c := newCreation(fmt.Sprint("v", i), cairn.MirroredType)
			c.Zone = test.zone
			share, err := f.create(t, c)
			if err != nil {
				t.Fatal(err)
			}
			if got := f.sortedZones(share); got != test.want {
				t.Errorf("nodes in %s: volume %d is in %s, want %s", test.nodes, i, got, test.want)
			}
		}
	}
}

func TestLaterReplicasSpreadOverZones(t *testing.T) {
	f := newZonedCluster(t, "aabbcc")
	f.createShare(t, "filler", 90*gib, 6) // Scores alone would avoid n6.
	share := f.createMirrored(t, newCreation("v", cairn.MirroredType).Share, 1, 3, 5)
	if pool, err := newPlanner().PlaceMove(f.machine.View(), share, f.machine.View().Replica("v-5")); pool != "n6/data" {
		t.Errorf("the replica in zone c moves to %s (%v)", pool, err)
	}
	f.mustApply(t, &fsm.DrainNode{Node: "n5", Draining: true})
	pair := f.createMirrored(t, newCreation("w", cairn.MirroredType).Share, 1, 3)
	req := ReplicaRequest(f.machine.View(), pair)
	req.Apart = NodesOf(f.machine.View(), pair)
	if pool, err := Place(req, f.candidates()); err != nil || pool.ID != "n6/data" {
		t.Errorf("the third replica is placed in %+v (%v)", pool, err)
	}
}

func TestRebalanceCorrectsWhatHealthReports(t *testing.T) {
	for _, test := range []struct {
		name, nodes string
		replicas    []int
		zones       []string
		want        string
	}{
		{"spread", "aabbcc", []int{1, 3, 5}, nil, ""},
		{"two in one zone", "aabc", []int{1, 2, 3}, nil, "v-2 to n4/data"},
		{"all in one zone", "aaabc", []int{1, 2, 3}, nil, "v-2 to n4/data, v-3 to n5/data"},
		{"two zones cannot do better", "aaabb", []int{1, 2, 3}, nil, ""},
		{"no replica to spare", "aabc", []int{1, 2}, nil, ""},
		{"the creator chose the zone", "aaabc", []int{1, 2, 3}, []string{"a"}, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newZonedCluster(t, test.nodes)
			row := newCreation("v", cairn.MirroredType).Share
			row.Zones = test.zones
			share := f.createMirrored(t, row, test.replicas...)
			v := f.machine.View()
			var moves []string
			for _, s := range Balance(v, f.candidates()) {
				moves = append(moves, fmt.Sprintf("%s to %s", s.From.ID, s.To))
			}
			if got := strings.Join(moves, ", "); got != test.want {
				t.Errorf("moves %q, want %q", got, test.want)
			}
			for _, all := range [][]cairn.Condition{ShareConditions(v, share), slices.Collect(Conditions(v))} {
				if slices.ContainsFunc(all, func(c cairn.Condition) bool { return c.Reason == cairn.ReasonZoneAtRisk }) != (test.want != "") {
					t.Errorf("conditions: %+v", all)
				}
			}
		})
	}
}

func TestBalanceKeepsReplicasInDifferentZones(t *testing.T) {
	f := newZonedCluster(t, "abb")
	f.createShare(t, "pair", 30*gib, 1, 2)
	f.createShare(t, "large", 20*gib, 1)
	for _, s := range Balance(f.machine.View(), f.candidates()) {
		if s.From.ID == "pair-1" {
			t.Errorf("the only replica in zone a moves to %s", s.To)
		}
	}
}

// The filter is the one that docs/operations/placement.md recommends.
func TestFilterReservesZoneForOffSiteStandbys(t *testing.T) {
	f := newZonedCluster(t, "mmmmff")
	kind := cairn.NewMirroredType()
	kind.Name, kind.Specs = "local", map[string]string{SpecFilter: `node.zone != "f" || zone == "f"`}
	f.mustApply(t, &fsm.CreateType{Type: kind})
	share := f.createMirrored(t, newCreation("v", kind.Name).Share, 1, 2, 3)
	f.mustApply(t, &fsm.AddReplica{Share: "v", Replica: fsm.Placement{ID: "v-5", Pool: "n5/data"}, IsAsync: true})
	v := f.machine.View()
	for id, want := range map[cairn.ReplicaID]cairn.PoolID{"v-2": "n4/data", "v-5": "n6/data"} {
		if got, err := newPlanner().PlaceRepair(v, share, v.Replica(id), 0); got != want {
			t.Errorf("%s is rebuilt in %q (%v), want %s", id, got, err, want)
		}
		if got, err := newPlanner().PlaceMove(v, share, v.Replica(id)); got != want {
			t.Errorf("%s moves to %q (%v), want %s", id, got, err, want)
		}
	}
	f.mustApply(t, &fsm.RemoveNode{Node: "n5", Force: true})
	v = f.machine.View()
	if got, err := newPlanner().PlaceRepair(v, v.Share("v"), nil, 0); got != "n6/data" {
		t.Errorf("the missing standby goes to %q (%v), want n6/data", got, err)
	}
}
