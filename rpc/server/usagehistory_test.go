package server

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestUsageHistoryComesFromHostingNodes checks that each series comes from the node that hosts the
// resource, that unknown values are -1, and that a failing node's series are omitted.
func TestUsageHistoryComesFromHostingNodes(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ctx := c.adminClient(), t.Context()
	nan := float32(math.NaN())
	for _, node := range c.nodes {
		node.server.cfg.ReadHistory = func(_ context.Context, at cairn.NodeID, in *peerv1.ReadHistoryRequest) (*peerv1.ReadHistoryResponse, error) {
			if at != c.nodeByName("n1").id {
				return nil, cairn.ErrNotSupported
			}
			response := &peerv1.ReadHistoryResponse{}
			for _, name := range in.GetNames() {
				one := &peerv1.HistorySeries{Began: int64(time.Hour), Step: int64(10 * time.Minute), Values: []float32{nan, 5}}
				if strings.HasPrefix(name, "free/") {
					one.Values = []float32{float32(99 * gib), nan}
				}
				if strings.HasPrefix(name, "io/") { // as an earlier release responds
					one = &peerv1.HistorySeries{}
				}
				response.Series = append(response.Series, one)
			}
			return response, nil
		}
	}
	shareByNode := make(map[string]string)
	for _, name := range []string{"a", "b"} {
		shareByNode[c.createShare(api, name, gib).GetReplicas()[0].GetNode()] = name
	}
	if len(shareByNode) != 2 {
		t.Fatalf("both shares are on one node: %v", shareByNode)
	}
	for resource, want := range map[string]string{
		"share/" + shareByNode["n1"]: "used n1/data of 1073741824 from 1970-01-01T01:00:00Z every 600s: [-1 5]",
		"share/" + shareByNode["n2"]: "",
		"pool/n1/data":               "used n1/data of 107374182400 from 1970-01-01T01:00:00Z every 600s: [1.073741824e+09 -1]",
		"node/n1":                    "used n1/data of 107374182400 from 1970-01-01T01:00:00Z every 600s: [1.073741824e+09 -1]",
	} {
		response, err := api.Cluster().GetHistory(ctx, &pb.GetHistoryRequest{Resource: resource})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, h := range response.GetSeries() {
			got = append(got, fmt.Sprintf("%s %s of %d from %s every %ds: %v", h.GetWhat(), h.GetPool(), h.GetSize(), h.GetBeganAt(), h.GetStepSeconds(), h.GetValues()))
		}
		if strings.Join(got, "\n") != want {
			t.Errorf("%s: %q, want %q", resource, got, want)
		}
	}
	c.createSnapshot(api, "a", "s")
	if _, err := api.Cluster().GetHistory(ctx, &pb.GetHistoryRequest{Resource: "snapshot/a/s"}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("history of a snapshot: %v", err)
	}
	if _, err := c.newUserClient("ann", cairn.UserMember, "p").Cluster().GetHistory(ctx, &pb.GetHistoryRequest{Resource: "pool/n1/data"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("history of a pool, requested by a member: %v", err)
	}
}
