package failover

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/internal/policy"
	"github.com/cairn-storage/cairn/replication"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// failingSyncSource is a replication source that reports a sync error for every standby.
type failingSyncSource struct{ replication.Source }

func (failingSyncSource) SyncStates(_ context.Context, ids []cairn.ReplicaID) (states []replica.SyncState) {
	for _, id := range ids {
		states = append(states, replica.SyncState{
			Replica: id, Newest: replica.SyncPoint{Epoch: 1, Seq: 1, At: time.Now()}.ID(), AsOf: time.Now(),
			Error: "pull from node n1: dial 10.0.0.1:7450: connection refused: unavailable",
		})
	}
	return states
}

// TestQueryIsSplitBelowGRPCMessageLimit queries 28,000 standbys through the real gRPC service. A
// single response for all of them would exceed gRPC's message size limit.
func TestQueryIsSplitBelowGRPCMessageLimit(t *testing.T) {
	f := newFixture(t, 2)
	listener := bufconn.Listen(1 << 20)
	server := grpc.NewServer(replication.ServerOption())
	peerv1.RegisterReplicationServiceServer(server, replication.NewServer(replication.ServerConfig{
		Self: "n2", Viewer: f, Source: failingSyncSource{}, Hints: new(replication.Hints),
		Caller: func(context.Context) (cairn.NodeID, error) { return "n1", nil },
	}))
	go func() { _ = server.Serve(listener) }() // Serve returns when the server is stopped.
	defer server.Stop()
	conn, err := grpc.NewClient("passthrough:n2", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	client := replication.NewClient(func(context.Context, cairn.NodeID) (*grpc.ClientConn, error) { return conn, nil }, time.Minute)

	candidates := make([]*policy.Candidate, 28_000)
	for i := range candidates {
		candidates[i] = &policy.Candidate{Node: f.View().Node("n2"), Row: &cairn.Replica{ID: cairn.ReplicaID(fmt.Sprintf("01900000-0000-7000-8000-%012x", i))}}
	}
	querySyncStates(t.Context(), Config{Asker: client, Timing: Timing{Ask: time.Minute}}, candidates)
	for _, s := range candidates {
		if s.QueryErr != nil || s.SyncPoint == "" {
			t.Fatalf("%s: newest %q, %v", s.Row.ID, s.SyncPoint, s.QueryErr)
		}
	}
}
