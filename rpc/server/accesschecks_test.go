package server

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestImpossibleDomainRulesAreRejected(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin, target := c.adminClient(), &pb.AccessTarget{Share: "docs"}
	c.createNetwork(admin, "office")
	_, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Protocol: "smb", Network: "office", Zone: "z1"})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	allow := func(kind, who string) error {
		_, err := admin.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: target, Kind: kind, Who: who, Level: "rw"})
		return err
	}
	set := func(kinds ...string) error {
		in := &pb.SetAccessRequest{Target: target}
		for _, kind := range kinds {
			in.Rules = append(in.Rules, &pb.AccessRule{Kind: kind, Who: "ann", Level: "rw"})
		}
		_, err := admin.Access().SetAccess(ctx, in)
		return err
	}
	c.expectError(allow("domain", "ann"), cairn.ErrPrecondition, "needs Active Directory, which share-network/office does not have")
	c.expectError(set("domain"), cairn.ErrPrecondition, "needs Active Directory")

	c.createService(admin, "corp")
	_, err = admin.Networks().UpdateShareNetwork(ctx, &pb.UpdateShareNetworkRequest{Network: "office", Attach: []string{"corp"}})
	c.expectError(err, nil, "")
	c.expectError(allow("user", "bob"), nil, "")
	c.expectError(allow("domain", "ann"), cairn.ErrPrecondition, "has a rule for user bob, and SMB cannot combine user and domain rules; remove its user rules first")
	c.expectError(set("user", "domain"), cairn.ErrInvalid, "give rules of one kind")
	c.expectError(set("domain"), nil, "")
	c.expectError(allow("domain", `CORP\R&D Team`), nil, "") // The rule for bob is still being revoked.
	c.expectError(allow("ip", "10.0.0.1"), cairn.ErrPrecondition, "remove its domain rules first")

	update := func(dryRun bool, detach string, attach ...string) error {
		_, err := admin.Networks().UpdateShareNetwork(ctx, &pb.UpdateShareNetworkRequest{Mutation: &pb.Mutation{DryRun: dryRun}, Network: "office", Detach: []string{detach}, Attach: attach})
		return err
	}
	for _, dryRun := range []bool{true, false} {
		c.expectError(update(dryRun, "corp"), cairn.ErrPrecondition, "the domain rules of docs need its Active Directory")
	}
	c.createService(admin, "next")
	c.expectError(update(false, "corp", "next"), nil, "")
	c.expectError(set("user"), nil, "")
	c.expectError(update(false, "next"), nil, "") // The domain rules are still being revoked.
}

func TestRejectedRuleNamesItsCause(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	_, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Protocol: "smb"})
	c.expectError(err, nil, "")
	c.reconcileReplicas()
	allowed, err := admin.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: &pb.AccessTarget{Share: "docs"}, Kind: "domain", Who: "ann", Level: "rw"})
	c.expectError(err, nil, "")
	for r := range c.machine.View().Replicas() {
		c.mustApply(&fsm.ReportReplica{
			Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have,
			RuleFault: cairn.Fault{Code: cairn.FaultUnsupport, Message: "export: export r1: no domain: not supported"},
		})
	}
	waited, err := admin.Tasks().WaitTask(ctx, &pb.WaitTaskRequest{Id: allowed.GetTask().GetId()})
	c.expectError(err, nil, "")
	if got, want := waited.GetTask().GetFault().GetMessage(), "the rule for domain ann cannot be applied: no domain"; got != want {
		t.Errorf("the task's fault is %q; want %q", got, want)
	}
	why, err := admin.Cluster().Why(ctx, &pb.WhyRequest{Resource: "share/docs"})
	c.expectError(err, nil, "")
	if want := "domain ann (error: no domain)"; !strings.Contains(why.GetSummary(), want) {
		t.Errorf("why: %q; want %q", why.GetSummary(), want)
	}
}
