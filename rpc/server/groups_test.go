package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// formatGroup returns a group's name and members on one line.
func formatGroup(g *pb.Group) string {
	text := g.GetName() + ":"
	for _, m := range g.GetMembers() {
		text += " " + m.GetName()
	}
	return text
}

func TestGroupLifecycle(t *testing.T) {
	c := newTestCluster(t, 1)
	admin, member, stranger := c.adminClient("n1"), c.newUserClient("ann", cairn.UserMember, "default", "n1"), c.newUserClient("bob", cairn.UserMember, "other", "n1")
	for _, name := range []string{"docs", "media"} {
		if _, err := admin.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: name, Size: gib}); err != nil {
			t.Fatal(err)
		}
	}
	c.reconcileReplicas()
	groups := member.Groups()
	for name, bad := range map[string]struct {
		in   *pb.CreateGroupRequest
		want error
	}{
		"no name":         {&pb.CreateGroupRequest{}, cairn.ErrInvalid},
		"a path":          {&pb.CreateGroupRequest{Name: "a/b"}, cairn.ErrInvalid},
		"no such member":  {&pb.CreateGroupRequest{Name: "shop", Members: []string{"docs", "none"}}, cairn.ErrNotFound},
		"another project": {&pb.CreateGroupRequest{Name: "shop", Project: "other"}, cairn.ErrDenied},
		"too many":        {&pb.CreateGroupRequest{Name: "shop", Members: make([]string, maxGroupMembers+1)}, cairn.ErrInvalid},
	} {
		if _, err := groups.CreateGroup(t.Context(), bad.in); !errors.Is(err, bad.want) {
			t.Errorf("%s: %v, want %v", name, err, bad.want)
		}
	}
	for _, dry := range []bool{true, false, false} {
		response, err := groups.CreateGroup(t.Context(), &pb.CreateGroupRequest{Mutation: &pb.Mutation{DryRun: dry}, Name: "shop", Members: []string{"share/docs"}})
		if got := formatGroup(response.GetGroup()); err != nil || got != "shop: share/docs" {
			t.Errorf("create, dry run %v: %s, %v", dry, got, err)
		}
	}
	if _, err := stranger.Groups().GetGroup(t.Context(), &pb.GetGroupRequest{Group: "shop"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("a group of another project: %v", err)
	}
	if _, err := admin.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "docs"}); !errors.Is(err, cairn.ErrInUse) || !strings.Contains(err.Error(), "share/docs: is in group shop") {
		t.Errorf("delete of a member: %v", err)
	}
	for _, dry := range []bool{true, false} {
		name := "store"
		response, err := groups.UpdateGroup(t.Context(), &pb.UpdateGroupRequest{
			Mutation: &pb.Mutation{DryRun: dry}, Group: "shop", Name: &name, Add: []string{"media"}, Remove: []string{"docs"},
		})
		if got := formatGroup(response.GetGroup()); err != nil || got != "store: share/media" {
			t.Errorf("update, dry run %v: %s, %v", dry, got, err)
		}
	}
	if share, err := admin.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "media"}); err != nil || share.GetShare().GetGroup() != "store" {
		t.Errorf("the share's group = %q, %v", share.GetShare().GetGroup(), err)
	}
	list, err := groups.ListGroups(t.Context(), &pb.ListGroupsRequest{})
	if err != nil || len(list.GetGroups()) != 1 || formatGroup(list.GetGroups()[0]) != "store: share/media" {
		t.Errorf("list: %v, %v", list, err)
	}
	if _, err := groups.DeleteGroup(t.Context(), &pb.DeleteGroupRequest{Group: "store"}); !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("delete with a member: %v", err)
	}
	token := &pb.Mutation{Token: "once"}
	for range 2 { // The retry finds no group, so the server answers it from the idempotency token's record.
		if response, err := groups.DeleteGroup(t.Context(), &pb.DeleteGroupRequest{Mutation: token, Group: "store", Members: true}); err != nil || response.GetId() == "" {
			t.Errorf("delete with its members: %v, %v", response, err)
		}
	}
}

// TestPendingGroupSnapshotAPI checks the API for a group snapshot that is still being created. No
// node takes the snapshots in this test.
func TestPendingGroupSnapshotAPI(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	groups := api.Groups()
	for _, name := range []string{"docs", "media"} {
		if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: name, Size: gib}); err != nil {
			t.Fatal(err)
		}
	}
	c.reconcileReplicas()
	if _, err := groups.CreateGroup(t.Context(), &pb.CreateGroupRequest{Name: "shop", Members: []string{"docs", "media"}}); err != nil {
		t.Fatal(err)
	}
	for name, bad := range map[string]struct {
		in   *pb.CreateGroupSnapshotRequest
		want error
	}{
		"no name":  {&pb.CreateGroupSnapshotRequest{Group: "shop"}, cairn.ErrInvalid},
		"no group": {&pb.CreateGroupSnapshotRequest{Name: "a"}, cairn.ErrInvalid},
		"unknown":  {&pb.CreateGroupSnapshotRequest{Group: "none", Name: "a"}, cairn.ErrNotFound},
	} {
		if _, err := groups.CreateGroupSnapshot(t.Context(), bad.in); !errors.Is(err, bad.want) {
			t.Errorf("%s: %v, want %v", name, err, bad.want)
		}
	}
	for _, m := range []*pb.Mutation{{DryRun: true}, {Token: "once"}, {Token: "once"}} {
		response, err := groups.CreateGroupSnapshot(t.Context(), &pb.CreateGroupSnapshotRequest{Mutation: m, Group: "shop", Name: "a"})
		if s := response.GetSnapshot(); err != nil || s.GetStatus() != "creating" || len(s.GetMembers()) != 2 || s.GetMembers()[0].GetName() != "share/docs" {
			t.Errorf("create with %v: %v, %v", m, response, err)
		}
	}
	if list, err := api.Snapshots().ListSnapshots(t.Context(), &pb.ListSnapshotsRequest{Share: "docs"}); err != nil || len(list.GetSnapshots()) != 1 || list.GetSnapshots()[0].GetGroupSnapshot() != "shop/a" {
		t.Errorf("snapshots of a member: %v, %v", list, err)
	}
	if _, err := api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "groupsnapshot/shop/a"}); err != nil {
		t.Errorf("why: %v", err)
	}
	if _, err := groups.RevertGroup(t.Context(), &pb.RevertGroupRequest{Group: "shop", Snapshot: "a"}); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("revert to an incomplete group snapshot: %v", err)
	}
	if list, err := groups.ListGroupSnapshots(t.Context(), &pb.ListGroupSnapshotsRequest{}); err != nil || len(list.GetSnapshots()) != 1 {
		t.Errorf("list: %v, %v", list, err)
	}
	response, err := groups.DeleteGroupSnapshot(t.Context(), &pb.DeleteGroupSnapshotRequest{Group: "shop", Snapshot: "a"})
	if err != nil || len(response.GetSnapshots()) != 2 {
		t.Errorf("delete: %v, %v", response, err)
	}
	if _, err := groups.GetGroupSnapshot(t.Context(), &pb.GetGroupSnapshotRequest{Group: "shop", Snapshot: "a"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("after the deletion: %v", err)
	}
}

func TestGroupPromotionTargetsOneNode(t *testing.T) {
	c := newTestCluster(t, 2)
	api, member := c.adminClient("n1"), c.newUserClient("ann", cairn.UserMember, "default", "n1")
	for _, name := range []string{"docs", "media"} {
		if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: name, Size: gib, Replicas: 2}); err != nil {
			t.Fatal(err)
		}
	}
	c.reconcileReplicas()
	if _, err := api.Groups().CreateGroup(t.Context(), &pb.CreateGroupRequest{Name: "shop", Members: []string{"docs", "media"}}); err != nil {
		t.Fatal(err)
	}
	promote := func(node string, m *pb.Mutation) (*pb.PromoteGroupResponse, error) {
		return api.Groups().PromoteGroup(t.Context(), &pb.PromoteGroupRequest{Mutation: m, Group: "shop", Node: node})
	}
	if _, err := promote("", nil); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("promote without an in-sync standby: %v", err)
	}
	serves := map[cairn.NodeID]int{}
	for r := range c.machine.View().Replicas() {
		if r.Role == cairn.RoleActive {
			serves[r.Node]++
			continue
		}
		have := r.Have
		have.InSync = true
		c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
	}
	if _, err := promote("n3", nil); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("promote to a node without replicas: %v", err)
	}
	if _, err := member.Groups().PromoteGroup(t.Context(), &pb.PromoteGroupRequest{Group: "shop"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("promote as a user with the member role: %v", err)
	}
	if response, err := promote("", &pb.Mutation{DryRun: true}); err != nil || response.GetGroup().GetName() != "shop" || len(response.GetMembers()) != 0 {
		t.Errorf("a dry run: %v, %v", response, err)
	}
	for range 2 { // The second call is a retry, which the server answers from the idempotency token's record.
		response, err := promote("", &pb.Mutation{Token: "once"})
		if want := 2 - serves[c.promotionTargetNode(response.GetMembers())]; err != nil || len(response.GetMembers()) != want {
			t.Errorf("promote: %v, %v; want %d promoted members", response, err, want)
		}
	}
}

// promotionTargetNode returns the node to which the shares are being promoted, and fails the test
// if they differ.
func (c *testCluster) promotionTargetNode(shares []string) cairn.NodeID {
	c.t.Helper()
	var to cairn.NodeID
	for _, id := range shares {
		node := c.machine.View().Replica(c.machine.View().Task(cairn.ShareID(id)).Replica).Node
		if to != "" && node != to {
			c.t.Errorf("members are promoted to different nodes: %s and %s", to, node)
		}
		to = node
	}
	return to
}

func TestNewMembersPreferPoolOfGroup(t *testing.T) {
	c := newTestCluster(t, 3)
	api, ctx := c.adminClient("n1"), t.Context()
	if _, err := api.GroupTypes().CreateGroupType(ctx, &pb.CreateGroupTypeRequest{Type: &pb.GroupType{Name: "plain", ShareTypes: []string{cairn.DefaultType}}}); err != nil {
		t.Fatal(err)
	}
	created, err := api.Groups().CreateGroup(ctx, &pb.CreateGroupRequest{Name: "shop", Type: "plain"})
	if err != nil {
		t.Fatal(err)
	}
	// A pool has 100 GiB.
	for _, member := range []struct {
		name       string
		isTogether bool
	}{{"first", true}, {"second", true}, {"third", false}} {
		response, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: member.name, Size: 40 * gib, Group: "shop"})
		if err != nil {
			t.Fatal(err)
		}
		share, group := response.GetShare(), created.GetGroup()
		if share.GetGroupId() != group.GetId() || (share.GetReplicas()[0].GetNode() == group.GetPool().GetNode()) != member.isTogether {
			t.Errorf("%s: got %v in %v", member.name, share, group)
		}
	}
}
