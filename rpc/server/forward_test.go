package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestFollowerForwardsWritesToLeader checks that the leader executes a change sent to a follower,
// with the user's identity and rights.
func TestFollowerForwardsWritesToLeader(t *testing.T) {
	c := newTestCluster(t, 2)
	ctx := t.Context()
	admin, ann := c.adminClient("n2"), c.newUserClient("ann", cairn.UserMember, "p", "n2")
	response, err := ann.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a", Size: gib})
	if err != nil || response.GetShare().GetProject() != "p" {
		t.Fatal(response, err)
	}
	if _, err := ann.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "b", Size: gib, Project: "default"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("request outside the user's project: %v", err)
	}
	if _, err := admin.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "none"}); !errors.Is(err, cairn.ErrNotFound) || !strings.Contains(err.Error(), "none") {
		t.Errorf("the leader's rejection arrived as %v", err)
	}
	_, err = ann.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "none"})
	_, forwarded := ann.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "none"})
	for _, err := range []error{err, forwarded} {
		if cause, args := cairn.CauseOf(err); cause != cairn.CauseNoSuchObject || args["name"] != "none" {
			t.Errorf("%v: has cause %q with %v", err, cause, args)
		}
	}
	pools, err := admin.Pools().ListPools(ctx, &pb.ListPoolsRequest{})
	if err != nil || len(pools.GetPools()) != 2 || pools.GetPools()[0].GetFree() != 90*gib {
		t.Errorf("pools: %v, %v", pools, err)
	}
}

// TestRequestIsForwardedAtMostOnce checks that a request does not loop between nodes that each
// consider the other the leader.
func TestRequestIsForwardedAtMostOnce(t *testing.T) {
	c := newTestCluster(t, 2)
	no := func() bool { return false }
	c.nodeByName("n1").isLeaderOverride, c.nodeByName("n2").isLeaderOverride = no, no
	conn := c.dialRaw(c.ca.issueCertificate(t, "user", "admin", serialOf("admin")), "n2")
	_, err := pb.NewPoolServiceClient(conn).FreezePool(t.Context(), &pb.FreezePoolRequest{Pool: "n1/data"})
	if err == nil || !strings.Contains(err.Error(), "no longer the leader") {
		t.Errorf("got %v", err)
	}
}

// TestWithoutQuorumOnlyLocalReadsWork checks that writes and linearizable reads fail with helpful
// errors, while stale reads, the cluster status and Why still work.
func TestWithoutQuorumOnlyLocalReadsWork(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient("n2")
	c.createShare(api, "a", gib)
	c.mu.Lock()
	c.leader, c.unresponsive = "", []cairn.NodeID{c.nodeByName("n1").id}
	c.mu.Unlock()
	c.injectErrors(fmt.Errorf("no leader: %w", cairn.ErrUnavailable))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "b", Size: gib})
	if !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "no leader") {
		t.Errorf("write: %v", err)
	}
	ctx, cancel = context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if _, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "a"}); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "stale read") {
		t.Errorf("read: %v", err)
	}
	ctx = t.Context()
	if got, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "a", Read: &pb.Read{Stale: true}}); err != nil || got.GetShare().GetName() != "a" {
		t.Errorf("stale read: %v, %v", got, err)
	}
	if got, err := api.Pools().ListPools(ctx, &pb.ListPoolsRequest{Read: &pb.Read{Stale: true}}); err != nil || len(got.GetPools()) != 2 || got.GetPools()[0].GetFault().GetCode() != "node_down" || got.GetPools()[1].GetFault() != nil {
		t.Errorf("stale pools: %v, %v; want the pool of unresponsive node n1 to be down", got, err)
	}
	if got, err := api.Nodes().ListNodes(ctx, &pb.ListNodesRequest{Read: &pb.Read{Stale: true}}); err != nil || got.GetNodes()[0].GetState() != "down" || got.GetNodes()[1].GetState() != "up" {
		t.Errorf("stale nodes: %v, %v", got, err)
	}
	status, err := api.Cluster().GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
	if err != nil || status.GetLeader() != "" || status.GetAnsweredBy() != "n2" || len(status.GetMembers()) != 2 ||
		status.GetMembers()[0].GetState() != "down" || status.GetMembers()[1].GetState() != "up" {
		t.Errorf("status: %v, %v", status, err)
	}
	why, err := api.Cluster().Why(ctx, &pb.WhyRequest{Resource: "share/a"})
	if err != nil || !strings.Contains(why.GetLines()[len(why.GetLines())-1].GetText(), "may be outdated") {
		t.Errorf("why: %v, %v", why, err)
	}
	health := healthpb.NewHealthClient(c.dialRaw(c.nodeByName("n1").cert, "n1"))
	if got, err := health.Check(ctx, &healthpb.HealthCheckRequest{}); err != nil || got.GetStatus() != healthpb.HealthCheckResponse_NOT_SERVING {
		t.Errorf("health: %v, %v", got, err)
	}
}

// TestLeadershipTransferReportsNewLeader checks that the response names the new leader, even if the
// request named no node and the election is still running.
func TestLeadershipTransferReportsNewLeader(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient("n1")
	for _, to := range []string{"", "n1"} {
		want := cmp.Or(to, "n2")
		response, err := api.Cluster().TransferLeadership(t.Context(), &pb.TransferLeadershipRequest{Node: to})
		if err != nil || response.GetLeader() != want {
			t.Errorf("transfer to %q: %v, %v; want %s", to, response, err, want)
		}
	}
}

// TestForwardingSurvivesClosedConnection checks that a forwarded request is retried, not cancelled,
// when the node closes its connection to a removed leader.
func TestForwardingSurvivesClosedConnection(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient("n2")
	c.mu.Lock()
	c.connsToClose = 1
	c.mu.Unlock()
	if response, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "a", Size: gib}); err != nil || response.GetExisted() {
		t.Errorf("got %v, %v", response, err)
	}
}

// TestRetriesKeepUnknownOutcomeError checks that a request which may have been committed is never
// reported as not applied, even if later attempts find no leader.
func TestRetriesKeepUnknownOutcomeError(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	c.injectErrors(fmt.Errorf("leadership lost: %w", cairn.ErrUnknownOutcome), fmt.Errorf("no leader: %w", cairn.ErrUnavailable))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a", Size: gib})
	if !errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

// TestClientRetriesThroughElection checks that a client retries during a leader change, with the
// same token for all attempts.
func TestClientRetriesThroughElection(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient("n1", "n2")
	election := fmt.Errorf("election: %w", cairn.ErrUnavailable)
	c.injectErrors(election, election, election, nil)
	response, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "a", Size: gib})
	if err != nil || response.GetExisted() {
		t.Errorf("got %v, %v", response, err)
	}
}
