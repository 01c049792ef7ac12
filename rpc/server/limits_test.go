package server

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestUserLimitAppliesOnlyToThatCaller(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, bob := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("bob", cairn.UserMember, "a")
	c.createShare(mia, "first", gib)
	limits := []*pb.Limit{{Resource: "shares", User: "mia", Limit: 1}, {Resource: "size", TypeId: cairn.DefaultType, Limit: 9 * gib}}
	// A missing project must not change the defaults of all projects.
	if _, err := c.adminClient().Quotas().SetLimits(ctx, &pb.SetLimitsRequest{Limits: limits[1:]}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("without a project: %v, want ErrInvalid", err)
	}
	if _, err := c.adminClient().Quotas().SetLimits(ctx, &pb.SetLimitsRequest{Project: "a", Limits: limits}); err != nil {
		t.Fatal(err)
	}
	if _, err := mia.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "second", Size: gib}); !errors.Is(err, cairn.ErrQuota) {
		t.Errorf("second share of mia: %v, want ErrQuota", err)
	}
	c.createShare(bob, "second", gib)
	response, err := bob.Quotas().GetQuota(ctx, &pb.GetQuotaRequest{})
	if got := response.GetQuota().GetScopedLimits(); err != nil || len(got) != 2 || got[0].GetType() != cairn.DefaultType || got[0].GetUsed() != 2*gib || got[1].GetUsed() != 1 {
		t.Errorf("scoped limits: %v, %v", got, err)
	}
	if _, err := bob.Quotas().ListLimits(ctx, &pb.ListLimitsRequest{Project: "b"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("limits of another project: %v, want ErrDenied", err)
	}
}

func TestZoneIsAvailableWhileOneOfItsNodesIsUp(t *testing.T) {
	c := newTestCluster(t, 2)
	mia := c.newUserClient("mia", cairn.UserMember, "a")
	nodes := slices.Collect(c.machine.View().Nodes())
	for up := len(nodes); up >= 0; up-- {
		if up < len(nodes) {
			c.mustApply(&fsm.SetNodeState{Node: nodes[up].ID, State: cairn.NodeDown})
		}
		response, err := mia.Cluster().ListZones(t.Context(), &pb.ListZonesRequest{})
		if err != nil || len(response.GetZones()) == 0 {
			t.Fatalf("zones: %v, %v", response, err)
		}
		for _, zone := range response.GetZones() {
			if want := slices.ContainsFunc(nodes[:up], func(n *cairn.Node) bool { return n.Zone == zone.GetName() }); zone.GetAvailable() != want {
				t.Errorf("%d nodes up: zone %v, want available=%t", up, zone, want)
			}
		}
	}
}

func TestDryRunOfQuotaOmitsReplacedDefault(t *testing.T) {
	quotas, ctx := newTestCluster(t, 1).adminClient().Quotas(), t.Context()
	defaults := []*pb.Limit{{Resource: "shares", Limit: 7}, {Resource: "snapshots", Limit: 9}}
	if _, err := quotas.SetLimits(ctx, &pb.SetLimitsRequest{Defaults: true, Limits: defaults}); err != nil {
		t.Fatal(err)
	}
	shares := int64(2)
	response, err := quotas.SetQuota(ctx, &pb.SetQuotaRequest{Mutation: &pb.Mutation{DryRun: true}, Project: "web", Shares: &shares})
	if scoped := response.GetQuota().GetScopedLimits(); err != nil || len(scoped) != 1 || scoped[0].GetResource() != "snapshots" {
		t.Errorf("got %v, %v; want only the default for snapshots", scoped, err)
	}
}
