package server

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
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

func TestMemberPromotionNeedsTypeSpec(t *testing.T) {
	c := newTestCluster(t, 2)
	admin, ctx := c.adminClient(), t.Context()
	for _, allowed := range []string{"true", "false"} {
		specs := map[string]string{"replication_type": "dr", cairn.SpecMemberPromotion: allowed}
		if _, err := admin.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: &pb.ShareType{Name: allowed, Specs: specs}}); err != nil {
			t.Fatal(err)
		}
	}
	for name, kind := range map[string]string{"open": "true", "closed": "false", "plain": cairn.DefaultType} {
		if _, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: name, Project: "web", Type: kind, Size: gib, Replicas: 2}); err != nil {
			t.Fatal(err)
		}
	}
	c.reconcileReplicas()
	for r := range c.machine.View().Replicas() {
		if r.Role == cairn.RoleStandby {
			have := r.Have
			have.InSync = true
			c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
		}
	}
	member, stranger := c.newUserClient("ann", cairn.UserMember, "web"), c.newUserClient("bob", cairn.UserMember, "shop")
	for _, test := range []struct {
		name    string
		api     *client.Client
		request *pb.PromoteShareRequest
		want    error
	}{
		{"type without the spec", member, &pb.PromoteShareRequest{Share: "plain"}, cairn.ErrDenied},
		{"type with false", member, &pb.PromoteShareRequest{Share: "closed"}, cairn.ErrDenied},
		{"forced", member, &pb.PromoteShareRequest{Share: "open", Force: true}, cairn.ErrDenied},
		{"other project", stranger, &pb.PromoteShareRequest{Share: "open", Project: "web"}, cairn.ErrDenied},
		{"planned", member, &pb.PromoteShareRequest{Share: "open"}, nil},
		{"administrator", admin, &pb.PromoteShareRequest{Share: "plain", Project: "web"}, nil},
	} {
		if _, err := test.api.Replicas().PromoteShare(ctx, test.request); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", test.name, err, test.want)
		}
	}
}
