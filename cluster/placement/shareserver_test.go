package placement

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// newNetworkCluster returns five nodes, of which the last does not reach the share network.
func newNetworkCluster(t *testing.T) (*testCluster, *Planner) {
	f := newTestCluster(t, 5)
	for _, c := range networktest.Setup(f.machine.View()) {
		f.mustApply(t, c)
	}
	f.mustApply(t, &fsm.DeclareServerSupport{Node: "n5"})
	f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{Name: "auto", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto}})
	return f, &Planner{Free: func(cairn.PoolID) int64 { return -1 }}
}

func (f *testCluster) createInNetwork(t *testing.T, p *Planner, name string) *cairn.Share {
	t.Helper()
	c, err := p.Create(f.machine.View(), &Creation{Replicas: 2, Share: cairn.Share{
		ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Type: "auto", Size: 1 << 30, Protocol: cairn.ProtocolSMB, Network: networktest.Network,
	}}, struct{ Resolver }{}) // The request has no names to resolve.
	if err != nil {
		t.Fatal(err)
	}
	f.mustApply(t, c)
	return f.machine.View().Share(cairn.ShareID(name))
}

// TestSharesWithFailoverReuseServers checks that standbys follow those of an existing server. Each
// other choice would cost another server and address.
func TestSharesWithFailoverReuseServers(t *testing.T) {
	f, p := newNetworkCluster(t)
	for i := range 24 {
		if share := f.createInNetwork(t, p, fmt.Sprint("s", i)); slices.Contains(NodesOf(f.machine.View(), share), "n5") {
			t.Errorf("share %s has a replica on the node that does not reach its network", share.Name)
		}
	}
	if servers := slices.Collect(f.machine.View().ShareServers("")); len(servers) != 4 {
		t.Errorf("%d servers, want one on each of 4 nodes", len(servers))
	}
}

func TestSharesJoinExistingServerWhenNoAddressIsFree(t *testing.T) {
	f, p := newNetworkCluster(t)
	f.createInNetwork(t, p, "first")
	for i := range 98 { // These servers have no automatic failover, so the shares cannot use them.
		f.mustApply(t, &fsm.ManageShareServer{ID: cairn.ShareServerID(fmt.Sprint("other", i)), Network: networktest.Network, Node: "n4"})
	}
	for i := range 4 {
		if share := f.createInNetwork(t, p, fmt.Sprint("s", i)); share.Server != f.machine.View().Share("first").Server {
			t.Errorf("share %s has server %q, want that of the first share", share.Name, share.Server)
		}
	}
}

func TestMoveServerChoosesTarget(t *testing.T) {
	f, p := newNetworkCluster(t)
	share := f.createInNetwork(t, p, "s")
	v := f.machine.View()
	server := v.ShareServer(share.Server)
	c, err := p.MoveServer(v, server, "", "")
	if err != nil || v.ReplicaOn(share, c.Target) == nil || len(c.Copies) > 0 {
		t.Errorf("MoveServer() = %+v, %v; want the node of the standby", c, err)
	}
	if c, err = p.MoveServer(v, server, "n4", ""); err != nil || len(c.Copies) != 1 || c.Copies[0].To.Pool != "n4/data" {
		t.Errorf("MoveServer(n4) = %+v, %v; want one copy there", c, err)
	}
	if _, err = p.MoveServer(v, server, "n5", ""); !errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(err.Error(), "does not reach the subnet") {
		t.Errorf("MoveServer(n5): %v", err)
	}
}

// Three shares of one server leave n2. n3 is emptier than n4, but has room for only two of them.
func TestStandbysOfServerStayTogether(t *testing.T) {
	f, p := newNetworkCluster(t)
	small := *f.machine.View().Pool("n3/data")
	small.Total = 5 << 29
	f.mustApply(t, &fsm.RegisterPools{Node: "n3", Pools: []cairn.Pool{small}})
	f.mustApply(t, &fsm.CreateShare{
		Share:    cairn.Share{ID: "large", Project: cairn.DefaultProject, Name: "large", Type: cairn.DefaultType, Size: 90 * gib, Format: cairn.FormatFiles, Protocol: cairn.ProtocolSMB},
		Replicas: []fsm.Placement{{ID: "large-4", Pool: "n4/data"}},
	})
	names := []cairn.ShareID{"a", "b", "c"}
	for _, id := range names {
		f.mustApply(t, &fsm.CreateFencedShare{Create: fsm.CreateShare{
			Share: cairn.Share{
				ID: id, Project: cairn.DefaultProject, Name: string(id), Type: "auto", Size: 1 << 30, Format: cairn.FormatFiles, Protocol: cairn.ProtocolSMB, Network: networktest.Network,
			},
			Replicas: []fsm.Placement{{ID: cairn.ReplicaID(id + "-1"), Pool: "n1/data"}, {ID: cairn.ReplicaID(id + "-2"), Pool: "n2/data"}},
		}})
		f.reportCreated(t, id)
	}
	v := f.machine.View()
	from := v.Replica("a-2")
	if pool, err := p.PlaceRepair(v, v.Share("a"), from, 0); pool != "n4/data" {
		t.Errorf("the first standby goes to %q: %v", pool, err)
	}
	if p.CanSiblingsFollow(v, from, "n3") || !p.CanSiblingsFollow(v, from, "n4") {
		t.Error("want room on n4 only")
	}
	isApart := func() bool {
		return slices.ContainsFunc(slices.Collect(f.machine.View().Conditions()), func(c cairn.Condition) bool { return c.Reason == cairn.ReasonStandbysApart })
	}
	for i, id := range names {
		f.mustApply(t, &fsm.RemoveReplica{Replica: cairn.ReplicaID(id + "-2")})
		f.mustApply(t, &fsm.AddReplica{Share: id, Replica: fsm.Placement{ID: cairn.ReplicaID(id + "-4"), Pool: "n4/data"}})
		if want := i < len(names)-1; isApart() != want {
			t.Errorf("after share %s has moved, standbys_apart is not %t", id, want)
		}
	}
}
