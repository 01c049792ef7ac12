package server

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (c *testCluster) makeDefault(typeName string, projects ...string) {
	c.t.Helper()
	if _, err := c.adminClient().Types().UpdateType(c.t.Context(), &pb.UpdateTypeRequest{Type: typeName, AddDefaultFor: projects}); err != nil {
		c.t.Fatal(err)
	}
}

func TestNewSharesGetTheChosenDefaultType(t *testing.T) {
	c := newPairCluster(t)
	api := c.adminClient()
	expect := func(project, name, format, want string) {
		t.Helper()
		got, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Project: project, Name: name, Size: gib, Format: format})
		if err != nil || got.GetShare().GetType() != want {
			t.Fatalf("%s of project %s: got type %q, %v; want %s", name, project, got.GetShare().GetType(), err, want)
		}
	}
	expect("shop", "old", "block", cairn.VolumeType)
	c.makeDefault(cairn.PairType, "*")
	c.makeDefault(cairn.LocalType, "test")
	expect("shop", "db", "block", cairn.PairType)
	expect("test", "db", "block", cairn.LocalType)
	expect("shop", "docs", "", cairn.DefaultType)
	expect("shop", "old", "block", cairn.VolumeType) // A repeated request still succeeds.

	c.makeDefault(cairn.PairShareType, "*")
	c.makeDefault(cairn.VolumeType, "*")
	expect("shop", "team", "", cairn.PairShareType)
	expect("shop", "log", "block", cairn.VolumeType)
	if got := c.machine.View().Type(cairn.PairType).DefaultFor; got != nil {
		t.Errorf("the former default is still that of %v", got)
	}

	if _, err := api.Types().UpdateType(t.Context(), &pb.UpdateTypeRequest{Type: cairn.LocalType, Name: new("scratch")}); err != nil {
		t.Fatal(err)
	}
	expect("test", "log", "block", "scratch")
	if _, err := api.Types().UpdateType(t.Context(), &pb.UpdateTypeRequest{Type: "scratch", RemoveDefaultFor: []string{"test"}}); err != nil {
		t.Fatal(err)
	}
	expect("test", "tmp", "block", cairn.VolumeType)
}

func TestDefaultTypeStaysUsable(t *testing.T) {
	c := newPairCluster(t)
	types := c.adminClient().Types()
	c.makeDefault(cairn.PairType, "shop", "web")
	_, err := types.DeleteType(t.Context(), &pb.DeleteTypeRequest{Name: cairn.PairType})
	c.expectError(err, cairn.ErrInUse, "is the default of project shop")
	_, err = types.UpdateType(t.Context(), &pb.UpdateTypeRequest{Type: cairn.PairType, Private: new(true), AddProjects: []string{"shop"}})
	c.expectError(err, cairn.ErrPrecondition, "must be offered to project web")
	_, err = types.UpdateType(t.Context(), &pb.UpdateTypeRequest{Type: cairn.PairType, AddDefaultFor: []string{"a b"}})
	c.expectError(err, cairn.ErrInvalid, "project")

	got, err := c.newUserClient("ann", cairn.UserMember, "web").Types().GetType(t.Context(), &pb.GetTypeRequest{Name: cairn.PairType})
	if err != nil || !slices.Equal(got.GetType().GetDefaultFor(), []string{"web"}) {
		t.Errorf("a member sees the projects %v, %v", got.GetType().GetDefaultFor(), err)
	}
}

func TestDeletedProjectHasNoDefaultType(t *testing.T) {
	c := newPairCluster(t)
	projects := c.adminClient().Projects()
	if _, err := projects.CreateProject(t.Context(), &pb.CreateProjectRequest{Project: &pb.Project{Name: "old"}}); err != nil {
		t.Fatal(err)
	}
	c.makeDefault(cairn.PairType, "old", "web")
	if _, err := projects.DeleteProject(t.Context(), &pb.DeleteProjectRequest{Project: "old"}); err != nil {
		t.Fatal(err)
	}
	if got := c.machine.View().Type(cairn.PairType).DefaultFor; !slices.Equal(got, []cairn.ProjectID{"web"}) {
		t.Errorf("the type is the default of %v, want only web", got)
	}
}

func TestProtectingTypesFollowTheNodes(t *testing.T) {
	c := newTestCluster(t, 3)
	for _, step := range []struct {
		node string
		want map[string]string
	}{
		{"n1", nil},
		{"n2", map[string]string{"nbd": cairn.PairType, "nfs": cairn.PairShareType}},
		{"n3", map[string]string{"nbd": cairn.MirroredType, "nfs": cairn.MirroredShareType}},
	} {
		c.addStorageNodes(step.node)
		got, err := c.adminClient().Types().ListTypes(t.Context(), &pb.ListTypesRequest{})
		delete(got.GetProtectingTypes(), "webdav")
		if err != nil || !maps.Equal(got.GetProtectingTypes(), step.want) {
			t.Errorf("with %s: got %v, %v; want %v", step.node, got.GetProtectingTypes(), err, step.want)
		}
	}
}

func TestChosenLocalShareHasNoWarningAboutSchedules(t *testing.T) {
	c := newTestClusterAtVersion(t, 1, fsm.CurrentVersion)
	c.serveNFS("n1", "volume")
	c.makeDefault(cairn.LocalShareType, "*")
	response, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "team", Size: gib, Protocol: "nfs"})
	if err != nil || response.GetShare().GetType() != cairn.LocalShareType || strings.Contains(response.String(), "schedules of type") {
		t.Errorf("got %v, %v", response, err)
	}
}
