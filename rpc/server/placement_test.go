package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPlacementHonoursAffinityRules(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient(), t.Context()
	docs := c.createShare(api, "docs", 60*gib)
	home := docs.GetReplicas()[0].GetNode()
	create := func(in *pb.CreateShareRequest) (*pb.Share, error) {
		in.Size = gib
		response, err := api.Shares().CreateShare(ctx, in)
		return response.GetShare(), err
	}
	near, err := create(&pb.CreateShareRequest{Name: "near", Near: []string{"docs"}, Replicas: 2})
	if err != nil || near.GetReplicas()[0].GetNode() != home || near.GetReplicas()[1].GetNode() == home {
		t.Errorf("near docs: %v, %v", near, err)
	}
	far, err := create(&pb.CreateShareRequest{Name: "far", ApartFrom: []string{"docs", "near"}})
	if err != nil || slices.ContainsFunc(near.GetReplicas(), func(r *pb.Replica) bool { return r.GetNode() == far.GetReplicas()[0].GetNode() }) {
		t.Errorf("far from all replicas of docs and near: %v, %v", far, err)
	}
	if _, err := create(&pb.CreateShareRequest{Name: "torn", Near: []string{"docs", "far"}}); !errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(err.Error(), "is not on the node of share/far") {
		t.Errorf("near shares of two nodes: %v", err)
	}
	if _, err := create(&pb.CreateShareRequest{Name: "x", Near: []string{"nothing"}}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("near a missing share: %v", err)
	}
	explained, err := api.Cluster().ExplainPlacement(ctx, &pb.ExplainPlacementRequest{Size: gib, Near: []string{"docs"}})
	if err != nil || explained.GetChosen() != home+"/data" {
		t.Errorf("ExplainPlacement() = %v, %v", explained, err)
	}
}

// TestShareLargerThanFreeSpaceGetsWarning checks that a share larger than the pool's free space (90
// of 100 GiB) is created with a warning.
func TestShareLargerThanFreeSpaceGetsWarning(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()
	for size, note := range map[int64]string{5 * gib: "", 95 * gib: "pool n1/data has 90GiB free on disk now, less than 95GiB: it promises more than it has"} {
		response, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: fmt.Sprint("s", size), Size: size})
		if err != nil || strings.Join(response.GetNotes(), "; ") != note {
			t.Errorf("%d bytes: %q, %v, want %q", size, response.GetNotes(), err, note)
		}
	}
}

func TestSimulateNodeLoss(t *testing.T) {
	c := newTestCluster(t, 4)
	api, ctx := c.adminClient(), t.Context()
	if _, err := api.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "auto", Specs: map[string]string{"replication_type": "dr", "failover": "auto"}}}); err != nil {
		t.Fatal(err)
	}
	for _, in := range []*pb.CreateShareRequest{
		{Name: "alone", Size: gib}, {Name: "auto", Size: 70 * gib, Type: "auto", Replicas: 2, Near: []string{"alone"}}, {Name: "manual", Size: 20 * gib, Replicas: 2, Near: []string{"alone"}},
		{Name: "full1", Size: 60 * gib, ApartFrom: []string{"auto"}}, {Name: "full2", Size: 60 * gib, ApartFrom: []string{"auto", "full1"}},
	} {
		if _, err := api.Shares().CreateShare(ctx, in); err != nil {
			t.Fatal(err)
		}
		c.reconcileReplicas()
	}
	for r := range c.machine.View().Replicas() {
		if r.State != cairn.ReplicaActive {
			have := r.Have
			have.InSync = true
			c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
		}
	}
	before := c.machine.View().Digest()
	alone, err := api.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "alone"})
	if err != nil {
		t.Fatal(err)
	}
	response, err := api.Cluster().SimulateLoss(ctx, &pb.SimulateLossRequest{Nodes: []string{alone.GetShare().GetReplicas()[0].GetNode()}})
	if err != nil || len(response.GetReplicas()) != 3 {
		t.Fatalf("%v, %v", response, err)
	}
	for i, want := range []struct {
		share             string
		served, automatic bool
		reason            string
	}{
		{"alone", false, false, "there is no other complete replica to copy"},
		{"auto", true, true, "capacity"},
		{"manual", true, false, ""},
	} {
		got := response.GetReplicas()[i]
		if got.GetShare() != want.share || got.GetActive() != "" != want.served || got.GetAutomatic() != want.automatic ||
			got.GetNewPool() != "" != (want.reason == "") || !strings.Contains(got.GetReason(), want.reason) {
			t.Errorf("got %v, want %+v", got, want)
		}
	}
	if c.machine.View().Digest() != before {
		t.Error("a simulation has changed the state")
	}
}

func TestOperatorChoosesPoolOfCreationAndRetype(t *testing.T) {
	c := newTestCluster(t, 3)
	api, member, ctx := c.adminClient(), c.newUserClient("ann", cairn.UserMember, cairn.DefaultProject), t.Context()
	for _, node := range []string{"n2", "n1"} {
		created, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "on-" + node, Size: gib, Pool: node + "/data"})
		if err != nil || created.GetShare().GetReplicas()[0].GetNode() != node {
			t.Fatalf("CreateShare() in %s/data = %v, %v", node, created, err)
		}
	}
	c.reconcileReplicas()
	if _, err := api.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "gold"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "clone", SourceShare: "on-n1", Pool: "n2/data"}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("clone with a pool: %v, want ErrInvalid", err)
	}
	if _, err := member.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "x", Size: gib, Pool: "n1/data"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("member's creation with a pool: %v, want ErrDenied", err)
	}
	retype := &pb.RetypeShareRequest{Share: "on-n1", Type: "gold", Pool: "n2/data", Hold: true}
	if _, err := member.Shares().RetypeShare(ctx, retype); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("member's retype with a pool: %v, want ErrDenied", err)
	}
	moving, err := api.Shares().RetypeShare(ctx, retype)
	if err != nil || moving.GetPool() != "n2/data" {
		t.Fatalf("RetypeShare() = %v, %v", moving, err)
	}
	if move := c.machine.View().Move(cairn.ShareID(moving.GetShare().GetId())); !move.Held || move.Type != "gold" {
		t.Errorf("move = %+v, want a held one to type gold", move)
	}
}
