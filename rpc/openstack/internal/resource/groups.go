package resource

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// SourceGroupSnapshotKey is the annotation with the ID of the group snapshot that a group or its
// member was created from.
const SourceGroupSnapshotKey = "openstack/source-group-snapshot"

// Groups is the groups that the API of one format shows: those whose type has the format, and those
// without a type that are empty or have a member of the format.
type Groups cairn.Format

func (format Groups) includes(g *pb.Group) bool {
	if g.GetFormat() != "" {
		return g.GetFormat() == string(format)
	}
	return len(g.GetMembers()) == 0 || len(format.Members(g)) > 0
}

// Members returns the group's members of the format.
func (format Groups) Members(g *pb.Group) []*pb.GroupMember {
	prefix := string(KindOf(cairn.Format(format))) + "/"
	return slices.DeleteFunc(slices.Clone(g.GetMembers()), func(m *pb.GroupMember) bool { return !strings.HasPrefix(m.GetName(), prefix) })
}

// MemberTypes returns the IDs of the types that a group allows. If it allows all, the result has
// those that its members have.
func (format Groups) MemberTypes(g *pb.Group) (ids []string) {
	if len(g.GetShareTypes()) > 0 {
		return g.GetShareTypes()
	}
	for _, m := range format.Members(g) {
		ids = append(ids, m.GetTypeId())
	}
	return slices.Compact(slices.Sorted(slices.Values(ids)))
}

// GroupZone returns the availability zone of a group.
func GroupZone(g *pb.Group) string {
	return AvailabilityZone(cmp.Or(g.GetZone(), g.GetPool().GetZone()))
}

// Get returns a group by its ID.
func (format Groups) Get(r *rest.Request, id string) (*pb.Group, error) {
	if IsID(id) {
		response, err := r.Groups.GetGroup(r.Context(), &pb.GetGroupRequest{Group: id})
		if err != nil || format.includes(response.GetGroup()) {
			return response.GetGroup(), err
		}
	}
	return nil, notFound("group", id)
}

// List returns the groups of the project that the request selects.
func (format Groups) List(r *rest.Request) ([]*pb.Group, error) {
	project, err := r.ListProject()
	if err != nil {
		return nil, err
	}
	return format.ListIn(r, project)
}

// ListIn returns the groups of a project.
func (format Groups) ListIn(r *rest.Request, project string) ([]*pb.Group, error) {
	groups, err := rest.AllPages(func(token string) (*pb.ListGroupsResponse, error) {
		return r.Groups.ListGroups(r.Context(), &pb.ListGroupsRequest{Project: project, PageToken: token})
	}, (*pb.ListGroupsResponse).GetGroups)
	return slices.DeleteFunc(groups, func(g *pb.Group) bool { return !format.includes(g) }), err
}

// CreateGroup creates a group in the caller's project. It sets the names and project of the
// request.
func CreateGroup(r *rest.Request, displayName string, request *pb.CreateGroupRequest) (*pb.CreateGroupResponse, error) {
	request.Project, request.Name, request.DisplayName = r.Caller.Project, NewName(cairn.KindGroup, displayName), &displayName
	return r.Groups.CreateGroup(r.Context(), request)
}

// GroupSnapshot is a group snapshot together with its group.
type GroupSnapshot struct {
	*pb.GroupSnapshot
	Of *pb.Group
}

// Status returns the status, which OpenStack names as Cairn does.
func (s GroupSnapshot) Status() Display {
	if s.GetStatus() == string(cairn.StatusAvailable) && s.GetFault() != nil {
		return Display{Field: "status", Real: "error"}
	}
	return Display{Field: "status", Real: s.GetStatus()}
}

// GetSnapshot returns a group snapshot by its ID.
func (format Groups) GetSnapshot(r *rest.Request, id string) (GroupSnapshot, error) {
	if !IsID(id) {
		return GroupSnapshot{}, notFound("group snapshot", id)
	}
	response, err := r.Groups.GetGroupSnapshot(r.Context(), &pb.GetGroupSnapshotRequest{Snapshot: id})
	if err != nil {
		return GroupSnapshot{}, err
	}
	g, err := format.Get(r, response.GetSnapshot().GetGroup())
	if errors.Is(err, cairn.ErrNotFound) {
		err = notFound("group snapshot", id)
	}
	return GroupSnapshot{response.GetSnapshot(), g}, err
}

// ListSnapshots returns the group snapshots of the project that the request selects.
func (format Groups) ListSnapshots(r *rest.Request) (snapshots []GroupSnapshot, _ error) {
	project, err := r.ListProject()
	if err != nil {
		return nil, err
	}
	all, err := rest.AllPages(func(token string) (*pb.ListGroupSnapshotsResponse, error) {
		return r.Groups.ListGroupSnapshots(r.Context(), &pb.ListGroupSnapshotsRequest{Project: project, PageToken: token})
	}, (*pb.ListGroupSnapshotsResponse).GetSnapshots)
	if err != nil {
		return nil, err
	}
	groups, err := format.List(r)
	byID := map[string]*pb.Group{}
	for _, g := range groups {
		byID[g.GetId()] = g
	}
	for _, s := range all {
		if g := byID[s.GetGroup()]; g != nil {
			snapshots = append(snapshots, GroupSnapshot{s, g})
		}
	}
	return snapshots, err
}

// CreateGroupSnapshot starts a snapshot of a group.
func CreateGroupSnapshot(r *rest.Request, g *pb.Group, displayName, description string) (GroupSnapshot, *pb.Task, error) {
	response, err := r.Groups.CreateGroupSnapshot(r.Context(), &pb.CreateGroupSnapshotRequest{
		Group: g.GetId(), Name: NewName(cairn.KindSnapshot, displayName), DisplayName: &displayName, Description: description,
	})
	return GroupSnapshot{response.GetSnapshot(), g}, response.GetTask(), err
}

// Delete deletes the group snapshot and the snapshots of its members.
func (s GroupSnapshot) Delete(r *rest.Request) error {
	_, err := r.Groups.DeleteGroupSnapshot(r.Context(), &pb.DeleteGroupSnapshotRequest{Snapshot: s.GetId()})
	return err
}

// CheckGroupStatus returns an error with the status 400 unless a group or group snapshot displays
// one of the allowed statuses.
func CheckGroupStatus(what, status string, allowed ...string) error {
	if !slices.Contains(allowed, status) {
		return rest.BadRequest("%s: has the status %.40q; want %s", what, status, strings.Join(allowed, " or "))
	}
	return nil
}
