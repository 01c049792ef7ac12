package server

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestRetirementNeedsRoom retires n1 with two shares of 40 GiB, while only n2 can take them.
func TestRetirementNeedsRoom(t *testing.T) {
	for name, tc := range map[string]struct {
		used int64 // of the 100 GiB on n2
		want error
	}{
		"both fit":              {10 * gib, nil},
		"each fits, not both":   {50 * gib, cairn.ErrPrecondition},
		"no other pool has any": {90 * gib, cairn.ErrPrecondition},
	} {
		for _, kind := range []cairn.Kind{cairn.KindNode, cairn.KindPool} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				c := newTestCluster(t, 2)
				api, n1, n2 := c.adminClient(), c.nodeByName("n1").id, c.nodeByName("n2").id
				c.mustApply(&fsm.DrainNode{Node: n2, Draining: true})
				c.createShare(api, "a", 40*gib)
				c.createShare(api, "b", 40*gib)
				c.mustApply(&fsm.DrainNode{Node: n2})
				c.createShare(api, "c", tc.used)
				var response interface{ GetShares() []string }
				var err error
				if kind == cairn.KindNode {
					response, err = api.Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: "n1", Retire: true})
				} else {
					response, err = api.Pools().FreezePool(t.Context(), &pb.FreezePoolRequest{Pool: "n1/data", Retire: true})
				}
				v := c.machine.View()
				node, pool := v.Node(n1), v.Pool(cairn.MakePoolID(n1, "data"))
				switch {
				case !errors.Is(err, tc.want):
					t.Errorf("got %v, want %v", err, tc.want)
				case err != nil && (node.Draining || pool.Frozen || !strings.Contains(err.Error(), "n2/data: capacity")):
					t.Errorf("%v: draining %t, frozen %t", err, node.Draining, pool.Frozen)
				case err == nil && (!node.IsRetiring && !pool.IsRetiring || !slices.Equal(response.GetShares(), []string{"default/a", "default/b"})):
					t.Errorf("response %v for %+v and %+v", response, node, pool)
				}
			})
		}
	}
}

func TestRetirementWaitsForRecycleBin(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ctx := c.adminClient(), t.Context()
	node := c.createShare(api, "a", gib).GetReplicas()[0].GetNode()
	if _, err := api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "a"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	got, err := api.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Node: node, Retire: true})
	if err != nil || len(got.GetShares()) != 1 || !strings.Contains(strings.Join(got.GetStaying(), ""), "default/a: it is in the recycle bin until") {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestRetirementsCompeteForRoom(t *testing.T) {
	c := newTestCluster(t, 3)
	api := c.adminClient()
	first, second := c.createShare(api, "a", 60*gib).GetReplicas()[0].GetNode(), c.createShare(api, "b", 60*gib).GetReplicas()[0].GetNode()
	if _, err := api.Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: first, Retire: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: second, Retire: true}); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("the second retirement returns %v, although only one share fits the last node", err)
	}
}

func TestRemovalKeepsQuorum(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes  int
		down   []string
		remove string
		want   error
	}{
		"all are up":             {3, nil, "n2", nil},
		"one of two would be up": {3, []string{"n3"}, "n2", cairn.ErrPrecondition},
		"it is down itself":      {3, []string{"n3"}, "n3", nil},
		"three of four would":    {5, []string{"n5"}, "n2", nil},
		"two of four would":      {5, []string{"n4", "n5"}, "n2", cairn.ErrPrecondition},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, tc.nodes)
			for _, node := range tc.down {
				c.mustApply(&fsm.SetNodeState{Node: c.nodeByName(node).id, State: cairn.NodeDown})
			}
			nodes := c.adminClient().Nodes()
			if !slices.Contains(tc.down, tc.remove) {
				if _, err := nodes.DrainNode(t.Context(), &pb.DrainNodeRequest{Node: tc.remove, Retire: true}); !errors.Is(err, tc.want) {
					t.Errorf("retirement: %v, want %v", err, tc.want)
				}
			}
			if _, err := nodes.RemoveNode(t.Context(), &pb.RemoveNodeRequest{Node: tc.remove, Force: true}); !errors.Is(err, tc.want) {
				t.Errorf("removal: %v, want %v", err, tc.want)
			}
		})
	}
}

func (c *testCluster) editDataPool(node string, edit func(*cairn.Pool)) {
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName(node).id, "data"))
	edit(&pool)
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
}

// newRetirementCluster returns a cluster with a share server on n1. Its shares a and b have 40 GiB
// each, and the standbys a-n2 and b-n2.
func newRetirementCluster(t *testing.T, nodes int, specs map[string]string) *testCluster {
	c := newTestCluster(t, nodes)
	for node := range c.machine.View().Nodes() {
		c.editDataPool(node.Name, func(p *cairn.Pool) {
			p.Capabilities = []cairn.Capability{cairn.CapReplicate, cairn.CapSnapshot}
		})
	}
	for _, command := range networktest.Setup(c.machine.View()) {
		c.mustApply(command)
	}
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "auto", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Specs: specs}})
	for _, name := range []string{"a", "b"} {
		create := &fsm.CreateShare{Share: cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Type: "auto", Size: 40 * gib, Format: cairn.FormatFiles}}
		for _, node := range []string{"n1", "n2"} {
			create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(name + "-" + node), Pool: cairn.MakePoolID(c.nodeByName(node).id, "data")})
		}
		c.mustApply(networktest.InNetwork(create))
	}
	c.reconcileReplicas()
	return c
}

func TestRetirementNeedsOneNodeForShareServer(t *testing.T) {
	c := newRetirementCluster(t, 4, nil)
	retire := func(n4 int64) error {
		c.editDataPool("n3", func(p *cairn.Pool) { p.Total = 60 * gib })
		c.editDataPool("n4", func(p *cairn.Pool) { p.Total = n4 })
		_, err := c.adminClient().Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: "n2", Retire: true})
		return err
	}
	if err := retire(60 * gib); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "no node has room for all") {
		t.Errorf("with room for one share on each node: %v", err)
	}
	if err := retire(100 * gib); err != nil {
		t.Errorf("with room for both on n4: %v", err)
	}
}

func TestRetirementNotes(t *testing.T) {
	failPool := func(c *testCluster) {
		c.editDataPool("n2", func(p *cairn.Pool) { p.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "I/O error"} })
	}
	deleteShares := func(c *testCluster) {
		c.mustApply(&fsm.DeleteShare{ID: "a"})
		c.mustApply(&fsm.DeleteShare{ID: "b"})
		c.reconcileReplicas()
	}
	failDeletions := func(c *testCluster) {
		failPool(c)
		for _, id := range []cairn.ReplicaID{"a-n2", "b-n2"} {
			c.mustApply(&fsm.RemoveReplica{Replica: id})
			r := c.machine.View().Replica(id)
			c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
				Presence: cairn.Present, Fault: cairn.Fault{Code: cairn.FaultPool, Message: "I/O error"},
			}})
		}
	}
	for name, tc := range map[string]struct {
		nodes        int
		specs        map[string]string
		prepare      func(*testCluster)
		retire, want string
	}{
		"nothing is lost":          {nodes: 4, retire: "n2"},
		"a pool works":             {nodes: 4, retire: "n2/data"},
		"two nodes remain":         {nodes: 3, retire: "n2", want: "two nodes remain"},
		"a share server is empty":  {nodes: 4, prepare: deleteShares, retire: "n1", want: "has no shares, and is deleted with the node"},
		"the pool has failed":      {nodes: 4, prepare: failPool, retire: "n2/data", want: "the data on its disk is not deleted"},
		"the node's pool has":      {nodes: 4, prepare: failPool, retire: "n2", want: "the data on its disk is not deleted"},
		"data must be overwritten": {4, map[string]string{cairn.SpecClear: cairn.ClearZero}, failDeletions, "n2/data", "default/a: its type overwrites deleted data"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRetirementCluster(t, tc.nodes, tc.specs)
			if tc.prepare != nil {
				tc.prepare(c)
			}
			var response interface {
				GetNotes() []string
				GetStaying() []string
			}
			var err error
			if api := c.adminClient(); strings.Contains(tc.retire, "/") {
				response, err = api.Pools().FreezePool(t.Context(), &pb.FreezePoolRequest{Pool: tc.retire, Retire: true})
			} else {
				response, err = api.Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: tc.retire, Retire: true})
			}
			got := strings.Join(slices.Concat(response.GetNotes(), response.GetStaying()), "\n")
			if err != nil || !strings.Contains(got, tc.want) || tc.want == "" && got != "" {
				t.Errorf("got %q, %v; want %q", got, err, tc.want)
			}
		})
	}
}
