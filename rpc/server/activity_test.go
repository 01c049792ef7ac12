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

// readNoActivity responds as a node of an earlier release does.
func readNoActivity(context.Context, cairn.NodeID, *peerv1.ReadActivityRequest) (*peerv1.ReadActivityResponse, error) {
	return nil, cairn.ErrNotSupported
}

func TestActivityNamesNodesThatHang(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient()
	byNode := make(map[string]*pb.Share)
	for _, name := range []string{"a", "b"} {
		share := c.createShare(api, name, gib)
		byNode[share.GetReplicas()[0].GetNode()] = share
	}
	for _, node := range c.nodes {
		node.server.cfg.ReadActivity = func(ctx context.Context, at cairn.NodeID, _ *peerv1.ReadActivityRequest) (*peerv1.ReadActivityResponse, error) {
			if at != c.nodeByName("n1").id {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			// The share's protocol and pool offer no statistics.
			return &peerv1.ReadActivityResponse{Selected: 1, Shares: []*peerv1.Activity{{Share: byNode["n1"].GetId(), UsedBytes: 7}}}, nil
		}
	}
	for name, test := range map[string]struct{ share, want string }{
		"all":               {"", "n1 used 7; 1 fullest; missing [n2]"},
		"on a healthy node": {byNode["n1"].GetName(), "n1 used 7; 1 fullest; missing []"},
		"on the hung node":  {byNode["n2"].GetId(), "n2 used -1; 0 fullest; missing [n2]"},
	} {
		t.Run(name, func(t *testing.T) {
			response, err := api.Cluster().GetActivity(t.Context(), &pb.GetActivityRequest{Project: "*", Share: test.share})
			if err != nil || len(response.GetBusiest()) != 1 {
				t.Fatal(response, err)
			}
			row := response.GetBusiest()[0]
			got := fmt.Sprintf("%s used %d; %d fullest; missing %v", row.GetNode(), row.GetUsedBytes(), len(response.GetFullest()), response.GetUnreachableNodes())
			if got != test.want || row.GetRates() != nil || response.GetTotal() != nil {
				t.Errorf("%v, want %q and no rates", response, test.want)
			}
		})
	}
	if _, err := api.Cluster().GetActivity(t.Context(), &pb.GetActivityRequest{Limit: maxActivityRows + 1}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("too many rows: %v", err)
	}
	member := c.newUserClient("ann", cairn.UserMember, "p").Cluster()
	if response, err := member.GetActivity(t.Context(), &pb.GetActivityRequest{Project: "*"}); err != nil || len(response.GetBusiest())+len(response.GetUnreachableNodes()) > 0 {
		t.Errorf("a member of another project: %v, %v", response, err)
	}
	if _, err := member.GetHistory(t.Context(), &pb.GetHistoryRequest{Resource: "cluster"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("history of the cluster, requested by a member: %v", err)
	}
}

// TestClusterHistorySumsNodes uses two nodes whose clocks are in different steps.
func TestClusterHistorySumsNodes(t *testing.T) {
	c := newTestCluster(t, 2)
	nan, step := float32(math.NaN()), int64(10*time.Minute)
	values := map[bool]map[string][]float32{
		true: {
			"free": {nan, float32(99 * gib), nan, float32(97 * gib)}, "io/measured": {nan, 1, 1, 1},
			"io/read_ops": {nan, nan, 1, 2}, "io/timed_ops": {nan, nan, 1, 2}, "io/seconds": {nan, nan, 5, 1},
		},
		false: { // one step earlier
			"free": {nan, nan, nan, float32(90 * gib)}, "io/measured": {nan, nan, nan, 1},
			"io/read_ops": {nan, nan, nan, 3}, "io/timed_ops": {nan, nan, nan, 3}, "io/seconds": {nan, nan, nan, 3},
		},
	}
	for _, node := range c.nodes {
		node.server.cfg.ReadHistory = func(_ context.Context, at cairn.NodeID, in *peerv1.ReadHistoryRequest) (*peerv1.ReadHistoryResponse, error) {
			response, isFirst := &peerv1.ReadHistoryResponse{}, at == c.nodeByName("n1").id
			for _, name := range in.GetNames() {
				if strings.HasPrefix(name, "free/") {
					name = "free"
				}
				one := &peerv1.HistorySeries{Began: step, Step: step, Values: values[isFirst][strings.TrimSuffix(name, "/node")]}
				if isFirst {
					one.Began += step
				}
				response.Series = append(response.Series, one)
			}
			return response, nil
		}
	}
	response, err := c.adminClient().Cluster().GetHistory(t.Context(), &pb.GetHistoryRequest{Resource: "cluster"})
	if err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	for _, h := range response.GetSeries() {
		fmt.Fprintf(&got, "%s %.0f of %d\n", h.GetWhat(), h.GetValues(), h.GetSize()/gib)
	}
	want := fmt.Sprintf("used [-1 %d %d %d] of 200\n", gib, 11*gib, 13*gib) + `read_ops [-1 0 4 2] of 0
write_ops [-1 0 0 0] of 0
read_bytes [-1 0 0 0] of 0
write_bytes [-1 0 0 0] of 0
latency [-1 -1 2 0] of 0
`
	if got.String() != want {
		t.Errorf("got\n%swant\n%s", &got, want)
	}
}
