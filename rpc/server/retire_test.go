package server

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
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
