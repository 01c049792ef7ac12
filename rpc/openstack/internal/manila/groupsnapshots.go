package manila

import (
	"errors"
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func groupSnapshotRoutes() []rest.Route {
	const one = "/share-group-snapshots/{snapshot}"
	return withGroupVersions([]rest.Route{
		{Pattern: "GET /share-group-snapshots", Handle: listGroupSnapshots("id", "name", "links")},
		{Pattern: "GET /share-group-snapshots/detail", Handle: listGroupSnapshots()},
		{Pattern: "POST /share-group-snapshots", Handle: createGroupSnapshot},
		{Pattern: "GET " + one, Handle: withGroupSnapshot(showGroupSnapshot)},
		{Pattern: "PUT " + one, Handle: withGroupSnapshot(updateGroupSnapshot)},
		{Pattern: "DELETE " + one, Handle: withGroupSnapshot(deleteGroupSnapshot)},
		{Pattern: "GET " + one + "/members", Handle: withGroupSnapshot(listGroupSnapshotMembers)},
		{Pattern: "POST " + one + "/action", Action: "force_delete", Admin: true, Handle: withGroupSnapshot(deleteGroupSnapshot)},
		{Pattern: "POST " + one + "/action", Action: "reset_status", Admin: true, Handle: withGroupSnapshot(func(r *rest.Request, s resource.GroupSnapshot) (rest.Response, error) {
			return resetGroupStatus(r, s.GetId(), s.Status())
		})},
	})
}

func withGroupSnapshot(handle func(*rest.Request, resource.GroupSnapshot) (rest.Response, error)) rest.Handler {
	return rest.With("snapshot", groups.GetSnapshot, handle)
}

type groupSnapshotView struct {
	ID          string                    `json:"id"`
	Name        rest.Nullable             `json:"name"`
	Description rest.Nullable             `json:"description"`
	Status      string                    `json:"status"`
	CreatedAt   rest.Time                 `json:"created_at"`
	Project     string                    `json:"project_id"`
	User        string                    `key:"user_id"`
	Group       string                    `json:"share_group_id"`
	Members     []groupSnapshotMemberView `json:"members"`
	Links       []rest.Link               `json:"links"`
}

type groupSnapshotMemberView struct {
	ID            string    `json:"id"`
	Share         string    `json:"share_id"`
	Size          int64     `json:"size"`
	Protocol      string    `json:"share_protocol"`
	CreatedAt     rest.Time `json:"created_at"`
	Project       string    `json:"project_id"`
	GroupSnapshot string    `json:"share_group_snapshot_id"`
}

func newGroupSnapshotView(r *rest.Request, s resource.GroupSnapshot) groupSnapshotView {
	v := groupSnapshotView{
		ID: s.GetId(), Name: rest.Nullable(resource.DisplayName(s.GetName(), s.DisplayName)), Description: rest.Nullable(s.GetDescription()),
		Status: s.Status().Value(s.GetAnnotations()), CreatedAt: rest.TimeOf(s.GetCreatedAt()), Project: s.GetProject(), User: s.GetCreator(),
		Group: s.GetGroup(), Links: r.Links("share-group-snapshots", s.GetId()),
	}
	for _, m := range s.GetMembers() {
		if m.GetShare() != "" && resource.FormatOf(m.GetProtocol()) == cairn.FormatFiles {
			v.Members = append(v.Members, groupSnapshotMemberView{m.GetSnapshot(), m.GetShare(), resource.GiB(m.GetSize()), strings.ToUpper(m.GetProtocol()), v.CreatedAt, v.Project, v.ID})
		}
	}
	return v
}

func showGroupSnapshot(r *rest.Request, s resource.GroupSnapshot) (rest.Response, error) {
	return rest.OK("share_group_snapshot", newGroupSnapshotView(r, s))
}

func listGroupSnapshotMembers(r *rest.Request, s resource.GroupSnapshot) (rest.Response, error) {
	return rest.Respond(r, rest.List{Name: "share_group_snapshot_members"}, newGroupSnapshotView(r, s).Members)
}

func listGroupSnapshots(summary ...string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		all, err := groups.ListSnapshots(r)
		if err != nil {
			return rest.Response{}, err
		}
		var views []groupSnapshotView
		for _, s := range all {
			views = append(views, newGroupSnapshotView(r, s))
		}
		keys := []string{"id", "name", "description", "status", "created_at", "updated_at", "project_id", "user_id", "share_group_id"}
		return rest.Respond(r, rest.List{Name: "share_group_snapshots", Filters: keys, Sorts: keys, Summary: summary}, views)
	}
}

func createGroupSnapshot(r *rest.Request) (rest.Response, error) {
	var body struct {
		Group       string `json:"share_group_id"`
		Name        string `json:"name"`
		Description string `json:"description"`
	}
	if err := r.DecodeKey("share_group_snapshot", &body); err != nil {
		return rest.Response{}, err
	}
	g, err := groups.Get(r, body.Group)
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	if err := checkGroupStatus("share group", groupStatus(g).Value(g.GetAnnotations()), "available"); err != nil {
		return rest.Response{}, err
	}
	s, _, err := resource.CreateGroupSnapshot(r, g, body.Name, body.Description)
	if errors.Is(err, cairn.ErrPrecondition) {
		err = groupConflict(err)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusAccepted, "share_group_snapshot", newGroupSnapshotView(r, s))
}

func updateGroupSnapshot(r *rest.Request, s resource.GroupSnapshot) (rest.Response, error) {
	var body groupUpdate
	if err := decodeGroupBody(r, "share_group_snapshot", &body, "name", "description"); err != nil {
		return rest.Response{}, err
	}
	response, err := r.Groups.UpdateGroupSnapshot(r.Context(), &pb.UpdateGroupSnapshotRequest{Snapshot: s.GetId(), DisplayName: body.Name.Pointer(), Description: body.Description.Pointer()})
	if err != nil {
		return rest.Response{}, err
	}
	s.GroupSnapshot = response.GetSnapshot()
	return showGroupSnapshot(r, s)
}

// deleteGroupSnapshot also serves force_delete, which ignores the status.
func deleteGroupSnapshot(r *rest.Request, s resource.GroupSnapshot) (rest.Response, error) {
	if err := checkGroupStatus("share group snapshot", s.Status().Value(s.GetAnnotations()), "available", "error"); err != nil && r.Action == "" {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, groupConflict(s.Delete(r)))
}
