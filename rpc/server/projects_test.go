package server

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestListProjectsIncludesProjectsInUse(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient("n1")
	c.newUserClient("ann", cairn.UserMember, "of-user", "n1")
	c.mustApply(&fsm.SetQuota{Quota: cairn.Quota{Project: "of-quota", Limits: cairn.Limits{Shares: 1}}})
	if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Project: "of-share", Name: "docs", Size: gib}); err != nil {
		t.Fatal(err)
	}
	list, err := api.Projects().ListProjects(t.Context(), &pb.ListProjectsRequest{})
	var ids []string
	for _, p := range list.GetProjects() {
		ids = append(ids, p.GetId())
	}
	if want := []string{"default", "of-quota", "of-share", "of-user"}; err != nil || !slices.Equal(ids, want) {
		t.Errorf("got %q, %v; want %q", ids, err, want)
	}
}
