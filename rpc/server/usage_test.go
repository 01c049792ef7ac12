package server

import (
	"context"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestUsageIsQueriedOncePerNode checks that a request for disk usage queries each node once per
// page, and that other requests query no node. Usage is omitted if the query fails or the node has
// not measured it yet.
func TestUsageIsQueriedOncePerNode(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	queries := make(map[cairn.NodeID]int)
	for _, node := range c.nodes {
		node.server.cfg.ReadUsage = func(_ context.Context, at cairn.NodeID, in *peerv1.ReadUsageRequest) (*peerv1.ReadUsageResponse, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			queries[at]++
			if at == c.nodeByName("n3").id {
				return nil, cairn.ErrNotSupported
			}
			response := &peerv1.ReadUsageResponse{}
			for range in.GetPlaces() {
				response.Readings = append(response.Readings, &peerv1.UsageReading{Known: at == c.nodeByName("n1").id, Bytes: 5, Exclusive: -1, AgeMs: 60_000})
			}
			return response, nil
		}
	}
	for _, name := range []string{"a", "b", "c", "d", "e", "f"} {
		c.createShare(api, name, gib)
	}
	if _, err := api.Shares().ListShares(ctx, &pb.ListSharesRequest{}); err != nil || len(queries) > 0 {
		t.Errorf("list without usage: %v; queried nodes %v, want none", err, queries)
	}
	response, err := api.Shares().ListShares(ctx, &pb.ListSharesRequest{Read: &pb.Read{Usage: true}})
	if err != nil || len(queries) != 3 {
		t.Fatalf("%v; queried nodes %v, want all 3", err, queries)
	}
	for node, times := range queries {
		if times != 1 {
			t.Errorf("node %s was queried %d times", node, times)
		}
	}
	for _, share := range response.GetShares() {
		usage, known := share.GetUsage(), share.GetReplicas()[0].GetNode() == "n1"
		if known != (usage != nil) {
			t.Errorf("%s on %s: usage %v", share.GetName(), share.GetReplicas()[0].GetNode(), usage)
		}
		if !known {
			continue
		}
		at, err := time.Parse(time.RFC3339, usage.GetAt())
		if age := time.Since(at); err != nil || age < time.Minute || age > 2*time.Minute || usage.GetBytes() != 5 || usage.Exclusive != nil {
			t.Errorf("%s: %v, %v; want 5 bytes a minute ago", share.GetName(), usage, err)
		}
	}
}
