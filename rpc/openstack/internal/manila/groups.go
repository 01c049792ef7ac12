package manila

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	groups = resource.Groups(cairn.FormatFiles)
	// groupConsistencySpec is the group spec that requests consistent snapshots within a pool or
	// host. Cairn's are consistent in the whole cluster, so it meets both values.
	groupConsistencySpec = "consistent_snapshot_support"
	// groupUnsupportedKey marks a group whose type asked for another value. Manila's scheduler
	// finds no back end for such a group, and its status is "error".
	groupUnsupportedKey = "openstack/unsupported-spec"
	// groupNetworkKey holds the ID of the share network that new members of a group get.
	groupNetworkKey = "openstack/share-network"
)

func groupRoutes() []rest.Route {
	return withGroupVersions([]rest.Route{
		{Pattern: "GET /share-groups", Handle: listGroups("id", "name", "links")},
		{Pattern: "GET /share-groups/detail", Handle: listGroups()},
		{Pattern: "POST /share-groups", Handle: createGroup},
		{Pattern: "GET /share-groups/{group}", Handle: withGroup(showGroup)},
		{Pattern: "PUT /share-groups/{group}", Handle: withGroup(updateGroup)},
		{Pattern: "DELETE /share-groups/{group}", Handle: withGroup(deleteGroup)},
		{Pattern: "POST /share-groups/{group}/action", Action: "force_delete", Admin: true, Handle: withGroup(deleteGroup)},
		{Pattern: "POST /share-groups/{group}/action", Action: "reset_status", Admin: true, Handle: withGroup(func(r *rest.Request, g *pb.Group) (rest.Response, error) {
			return resetGroupStatus(r, g.GetId(), groupStatus(g))
		})},
	})
}

func withGroup(handle func(*rest.Request, *pb.Group) (rest.Response, error)) rest.Handler {
	return rest.With("group", groups.Get, handle)
}

type groupView struct {
	ID             string        `json:"id"`
	Name           rest.Nullable `json:"name"`
	Description    rest.Nullable `json:"description"`
	Status         string        `json:"status"`
	CreatedAt      rest.Time     `json:"created_at"`
	Project        string        `json:"project_id"`
	User           string        `key:"user_id"`
	Host           rest.Nullable `json:"host"`
	Type           rest.Nullable `json:"share_group_type_id" key:"group_type_id"`
	ShareTypes     []string      `json:"share_types"`
	SourceSnapshot rest.Nullable `json:"source_share_group_snapshot_id"`
	Network        rest.Nullable `json:"share_network_id"`
	Server         rest.Nullable `json:"share_server_id" admin:"true"`
	Zone           string        `json:"availability_zone" since:"34"`
	Consistency    string        `json:"consistent_snapshot_support" since:"34"`
	Links          []rest.Link   `json:"links"`
}

func groupStatus(g *pb.Group) resource.Display {
	if g.GetAnnotations()[groupUnsupportedKey] != "" {
		return resource.Display{Field: "status", Real: "error"}
	}
	return resource.Display{Field: "status", Real: g.GetStatus()}
}

func newGroupView(r *rest.Request, g *pb.Group) groupView {
	v := groupView{
		ID: g.GetId(), Name: rest.Nullable(resource.DisplayName(g.GetName(), g.DisplayName)), Description: rest.Nullable(g.GetDescription()),
		Status: groupStatus(g).Value(g.GetAnnotations()), CreatedAt: rest.TimeOf(g.GetCreatedAt()), Project: g.GetProject(), User: g.GetCreator(),
		Type: rest.Nullable(g.GetTypeId()), ShareTypes: groups.MemberTypes(g), SourceSnapshot: rest.Nullable(g.GetAnnotations()[resource.SourceGroupSnapshotKey]),
		Zone: resource.GroupZone(g), Consistency: "host", Links: r.Links("share-groups", g.GetId()), Network: rest.Nullable(g.GetAnnotations()[groupNetworkKey]),
	}
	if pool := g.GetPool(); pool != nil {
		v.Host = rest.Nullable(resource.Host(pool.GetNode(), pool.GetPool()))
	}
	return v
}

// newGroupViews converts groups of a project. A group's share server is that of its first member.
func newGroupViews(r *rest.Request, project string, all ...*pb.Group) (views []groupView, _ error) {
	servers := map[string]string{} // by the ID of a share
	if r.Caller.Admin && slices.ContainsFunc(all, func(g *pb.Group) bool { return g.GetAnnotations()[groupNetworkKey] != "" }) {
		found, err := findServers(r, &pb.ListShareServersRequest{Project: project})
		if err != nil {
			return nil, err
		}
		for _, s := range found {
			for _, share := range s.GetShares() {
				servers[share.GetId()] = s.GetId()
			}
		}
	}
	for _, g := range all {
		v := newGroupView(r, g)
		for _, m := range g.GetMembers() {
			v.Server = cmp.Or(v.Server, rest.Nullable(servers[m.GetShare()]))
		}
		views = append(views, v)
	}
	return views, nil
}

func showGroup(r *rest.Request, g *pb.Group) (rest.Response, error) {
	views, err := newGroupViews(r, g.GetProject(), g)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_group", views[0])
}

func listGroups(summary ...string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		all, err := groups.List(r)
		if err != nil {
			return rest.Response{}, err
		}
		views, err := newGroupViews(r, resource.VisibleProjects(r), all...)
		if err != nil {
			return rest.Response{}, err
		}
		keys := []string{
			"id", "name", "description", "status", "created_at", "project_id", "user_id", "host", "share_group_type_id", "group_type_id",
			"source_share_group_snapshot_id", "share_network_id", "share_server_id", "consistent_snapshot_support",
		}
		list := rest.List{Name: "share_groups", Filters: keys, Sorts: append(slices.Clone(keys), "updated_at"), Summary: summary}
		if r.Version >= 36 {
			list.Filters = append(list.Filters, "name~", "description~")
		}
		return rest.Respond(r, list, views)
	}
}

// decodeGroupBody is like DecodeKey, but rejects fields other than the allowed ones.
func decodeGroupBody(r *rest.Request, key string, into any, allowed ...string) error {
	var fields map[string]json.RawMessage
	if err := r.DecodeKey(key, &fields); err != nil {
		return err
	}
	for name := range fields {
		if !slices.Contains(allowed, name) {
			return rest.BadRequest("%s: has the field %.40q; want only %s", key, name, strings.Join(allowed, ", "))
		}
	}
	return r.DecodeKey(key, into)
}

type groupCreation struct {
	Name           string   `json:"name"`
	Description    string   `json:"description"`
	ShareTypes     []string `json:"share_types"`
	Type           string   `json:"share_group_type_id"`
	SourceSnapshot string   `json:"source_share_group_snapshot_id"`
	Network        string   `json:"share_network_id"`
	Zone           string   `json:"availability_zone"`
}

func createGroup(r *rest.Request) (rest.Response, error) {
	var body groupCreation
	err := decodeGroupBody(r, "share_group", &body, "name", "description", "share_types", "share_group_type_id", "source_share_group_snapshot_id", "share_network_id", "availability_zone")
	if err != nil {
		return rest.Response{}, err
	}
	request := &pb.CreateGroupRequest{Description: body.Description, Annotations: map[string]string{}}
	if request.Zone, err = resource.FindZone(r, body.Zone); err != nil {
		return rest.Response{}, err
	}
	var response *pb.CreateGroupResponse
	if err = body.resolve(r, request); err == nil {
		err = body.checkTypes(r)
	}
	if err == nil {
		response, err = resource.CreateGroup(r, body.Name, request)
	}
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	for _, m := range response.GetGroup().GetMembers() {
		// The group exists, so report success. Without the mark, the share shows its source as
		// snapshot_id.
		_, _ = r.Annotations.Annotate(r.Context(), &pb.AnnotateRequest{Id: m.GetShare(), Set: map[string]string{resource.SourceGroupSnapshotKey: body.SourceSnapshot}})
	}
	return rest.Reply(http.StatusAccepted, "share_group", newGroupView(r, response.GetGroup()))
}

// checkTypes returns an error unless all of the group's share types match its zone and network.
func (body *groupCreation) checkTypes(r *rest.Request) error {
	for _, id := range body.ShareTypes {
		t, err := resource.GetType(r, cairn.FormatFiles, id)
		if err == nil && r.Version >= 48 {
			err = checkShareZone(t, body.Zone)
		}
		if err = cmp.Or(err, checkTypeMatches(t, "share_network_id", body.Network)); err != nil {
			return err
		}
	}
	return nil
}

// resolve sets the source, the network and the types of the request.
func (body *groupCreation) resolve(r *rest.Request, request *pb.CreateGroupRequest) (err error) {
	switch {
	case slices.ContainsFunc(body.ShareTypes, func(id string) bool { return !resource.IsID(id) }):
		return rest.BadRequest("share_types: want a list of IDs")
	case body.SourceSnapshot != "" && (len(body.ShareTypes) > 0 || body.Zone != "" || body.Network != ""):
		return rest.BadRequest("share_group: inherits share_types, availability_zone and share_network_id from its source snapshot; omit them")
	case body.Network != "":
		n, err := findShareNetwork(r, body.Network)
		if err == nil && n.GetProject() != r.Caller.Project {
			err = rest.BadRequest("share network %s: belongs to another project", n.GetId())
		}
		if err = cmp.Or(err, checkNetworkNotReset(n), checkNetworkServes(n, rest.Nullable(body.Zone))); err != nil {
			return err
		}
		request.Annotations[groupNetworkKey] = n.GetId()
	case body.SourceSnapshot != "":
		source, err := groups.GetSnapshot(r, body.SourceSnapshot)
		if err != nil {
			return err
		}
		if err := checkGroupStatus("share group snapshot", source.Status().Value(source.GetAnnotations()), "available"); err != nil {
			return err
		}
		request.SourceSnapshot, request.Annotations[resource.SourceGroupSnapshotKey] = source.GetId(), source.GetId()
		if network := source.Of.GetAnnotations()[groupNetworkKey]; network != "" {
			request.Annotations[groupNetworkKey] = network
		}
		if body.Type == "" {
			return nil
		}
	}
	t, err := groupTypes.Find(r, cmp.Or(body.Type, resource.DefaultGroupType))
	if err != nil {
		return err
	}
	if want := t.GetSpecs()[groupConsistencySpec]; want != "" && want != "pool" && want != "host" {
		request.Annotations[groupUnsupportedKey] = groupConsistencySpec
	}
	request.Type, request.ShareTypes = t.GetId(), body.ShareTypes
	return nil
}

// groupUpdate is the body that changes a group or a group snapshot.
type groupUpdate struct {
	Name        rest.Optional[string] `json:"name"`
	Description rest.Optional[string] `json:"description"`
}

func updateGroup(r *rest.Request, g *pb.Group) (rest.Response, error) {
	var body groupUpdate
	if err := decodeGroupBody(r, "share_group", &body, "name", "description"); err != nil {
		return rest.Response{}, err
	}
	if !body.Name.Set && !body.Description.Set {
		return showGroup(r, g)
	}
	response, err := r.Groups.UpdateGroup(r.Context(), &pb.UpdateGroupRequest{Group: g.GetId(), DisplayName: body.Name.Pointer(), Description: body.Description.Pointer()})
	if err != nil {
		return rest.Response{}, err
	}
	return showGroup(r, response.GetGroup())
}

func checkGroupStatus(what, status string, allowed ...string) error {
	return groupConflict(resource.CheckGroupStatus(what, status, allowed...))
}

// groupConflict returns Manila's status for a group or snapshot whose state forbids an operation.
func groupConflict(err error) error {
	return rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
}

// deleteGroup also serves force_delete, which ignores the status. Neither deletes shares.
func deleteGroup(r *rest.Request, g *pb.Group) (rest.Response, error) {
	if err := checkGroupStatus("share group", groupStatus(g).Value(g.GetAnnotations()), "available", "error"); err != nil && r.Action == "" {
		return rest.Response{}, err
	}
	_, err := r.Groups.DeleteGroup(r.Context(), &pb.DeleteGroupRequest{Group: g.GetId()})
	return rest.Empty(http.StatusAccepted, groupConflict(err))
}

func resetGroupStatus(r *rest.Request, id string, status resource.Display) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resource.ResetStatus(r, id, status, "creating", "available", "deleting", "error", "error_deleting"))
}

// checkGroupAcceptsShare returns an error unless a new share can join the group with this ID. zone
// and network are those that the request names, if any. It returns the share's network.
func checkGroupAcceptsShare(r *rest.Request, id, zone, network string) (string, error) {
	g, err := groups.Get(r, id)
	switch own := g.GetAnnotations()[groupNetworkKey]; {
	case err != nil:
		return "", err
	case zone != "" && g.GetTypeId() != "" && zone != resource.GroupZone(g):
		return "", rest.BadRequest("availability zone %.60q: differs from %s, which the share group has", zone, resource.GroupZone(g))
	case own != "" && network != "" && network != own:
		return "", rest.BadRequest("share_network_id %.60q: differs from that of the share group", network)
	default:
		return cmp.Or(network, own), resource.CheckGroupStatus("share group", groupStatus(g).Value(g.GetAnnotations()), "available")
	}
}

func checkNetworkHasNoGroups(r *rest.Request, n *pb.ShareNetwork) error {
	all, err := groups.ListIn(r, n.GetProject())
	for _, g := range all {
		if g.GetAnnotations()[groupNetworkKey] == n.GetId() {
			return rest.Conflict("share network %s: has share group %s; delete it first", n.GetId(), g.GetId())
		}
	}
	return err
}
