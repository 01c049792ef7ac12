package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestResetPasswordInvalidatesOldPassword(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, target := c.newUserClient("mia", cairn.UserMember, "a"), &pb.AccessTarget{Share: "docs"}
	share := c.createShare(mia, "docs", gib)
	allowed, err := mia.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: target, Kind: "user", Who: "ann", Level: "rw"})
	if err != nil {
		t.Fatal(err)
	}
	isValid := func(password *pb.NewPassword) bool {
		return c.machine.View().Rule(cairn.RuleID(allowed.GetRule().GetId())).Secret.Matches(password.GetPassword())
	}
	reset := func(m *pb.Mutation, user string) (*pb.ResetPasswordResponse, error) {
		return mia.Access().ResetPassword(ctx, &pb.ResetPasswordRequest{Mutation: m, Target: target, User: user})
	}
	if dry, err := reset(&pb.Mutation{DryRun: true}, "ann"); err != nil || dry.GetPassword() != nil || !isValid(allowed.GetPassword()) {
		t.Errorf("dry run: %v, %v", dry, err)
	}
	for range 2 { // A retry must return the same password.
		if got, err := reset(newMutation("t1"), "ann"); err != nil || !isValid(got.GetPassword()) || isValid(allowed.GetPassword()) || got.GetTargets()[0].GetShare() != share.GetId() {
			t.Errorf("reset: %v, %v", got, err)
		}
	}
	if _, err := reset(nil, "ann"); err != nil {
		t.Fatal(err)
	}
	if _, err := reset(newMutation("t1"), "ann"); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("retry after another reset: %v", err)
	}
	if _, err := reset(nil, "bob"); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("user without a rule: %v", err)
	}
	foreign := &pb.ResetPasswordRequest{Target: &pb.AccessTarget{Share: share.GetId()}, User: "ann"}
	if _, err := c.newUserClient("eve", cairn.UserMember, "b").Access().ResetPassword(ctx, foreign); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("member of another project: %v", err)
	}
}

func TestRetryDoesNotRevealTransferredShare(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "b")
	create := &pb.CreateShareRequest{Mutation: newMutation("create"), Name: "docs", Size: gib}
	if _, err := mia.Shares().CreateShare(ctx, create); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	offer, err := mia.Shares().OfferShare(ctx, &pb.OfferShareRequest{Share: "docs"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := eve.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: offer.GetKey()}); err != nil {
		t.Fatal(err)
	}
	if got, err := mia.Shares().CreateShare(ctx, create); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("the previous owner gets %v, %v", got, err)
	}
}

func TestQuotaLimitsMetadataRecordCount(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia := c.newUserClient("mia", cairn.UserMember, "a")
	c.createShare(mia, "docs", gib)
	for _, test := range []struct {
		asked, limit int64
		want         error
	}{{1, 1, cairn.ErrQuota}, {-2, fsm.DefaultMaxRecords, nil}} {
		got, err := c.adminClient().Quotas().SetQuota(ctx, &pb.SetQuotaRequest{Project: "a", Records: proto.Int64(test.asked)})
		if q := got.GetQuota(); err != nil || q.GetFootprint().GetRecords() != 1 || q.GetFootprintLimits().GetRecords() != test.limit {
			t.Fatalf("records %d: %v, %v", test.asked, got, err)
		}
		if _, err := mia.Groups().CreateGroup(ctx, &pb.CreateGroupRequest{Name: "g"}); !errors.Is(err, test.want) {
			t.Errorf("records %d: %v, want %v", test.asked, err, test.want)
		}
	}
}

func TestNoisyProjectDoesNotEvictOtherEvents(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, admin := c.newUserClient("mia", cairn.UserMember, "a"), c.adminClient()
	c.createShare(mia, "docs", gib)
	quiet := c.machine.View().LastEvent()
	for range 16384 + 5 {
		c.mustApply(&fsm.ChangeQuota{Project: "noisy"})
	}
	c.createShare(mia, "more", gib)

	own, err := mia.Events().ListEvents(ctx, &pb.ListEventsRequest{})
	if err != nil || len(own.GetEvents()) != 5 || own.GetCompleteAfter() != 0 {
		t.Errorf("the quiet project has %v, %v", own, err)
	}
	if next, err := followEvents(t, mia, &pb.FollowEventsRequest{After: quiet}).Recv(); err != nil || next.GetEvent().GetResource() != "share/more" {
		t.Errorf("the quiet project's stream resumed with %v, %v", next, err)
	}
	for _, project := range []string{"noisy", allProjects} {
		_, err := followEvents(t, admin, &pb.FollowEventsRequest{After: quiet, Project: project}).Recv()
		if want := fmt.Sprintf("continue after %d", quiet+5); !errors.Is(err, cairn.ErrStale) || !strings.Contains(err.Error(), want) {
			t.Errorf("event stream of %s: %v; want %q", project, err, want)
		}
	}
	page, err := admin.Events().ListEvents(ctx, &pb.ListEventsRequest{After: quiet, Project: allProjects, PageSize: 1})
	if err != nil || page.GetEvents()[0].GetSeq() != quiet+6 || page.GetCompleteAfter() != quiet+5 {
		t.Errorf("the page after the gap: %v, %v", page, err)
	}
}
