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
