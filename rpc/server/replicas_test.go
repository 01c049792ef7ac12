package server

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDefaultShareTypeAllowsReplicas checks that shares of the default type can have replicas, so
// that users need not create a type first.
func TestDefaultShareTypeAllowsReplicas(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ctx := c.adminClient(), t.Context()
	c.createShare(api, "one", gib)
	if response, err := api.Replicas().AddReplica(ctx, &pb.AddReplicaRequest{Share: "one"}); err != nil || response.GetReplica().GetNode() == "" {
		t.Errorf("add a replica: %v, %v", response, err)
	}
	if response, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "two", Size: gib, Replicas: 2}); err != nil || len(response.GetShare().GetReplicas()) != 2 {
		t.Errorf("create a share with two replicas: %v, %v", response, err)
	}
	kind, err := api.Types().GetType(ctx, &pb.GetTypeRequest{Name: cairn.DefaultType})
	if err != nil || kind.GetType().GetSpecs()["replication_type"] != "dr" {
		t.Errorf("GetType() = %v, %v; want a type that supports replicas", kind, err)
	}
	// A type created without replication still rejects replicas.
	if _, err := api.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "single"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "three", Size: gib, Replicas: 2, Type: "single"}); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("two replicas of type single: %v", err)
	}
}
