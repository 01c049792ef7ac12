package server

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestUserHasSeparateRoleInEachProject checks the rights of user ann, who is a member of project
// "own", a reader of "read", and has no role in "hidden".
func TestUserHasSeparateRoleInEachProject(t *testing.T) {
	c := newTestCluster(t, 1)
	ctx, admin, ann := t.Context(), c.adminClient(), c.newUserClient("ann", cairn.UserMember, "own")
	ids := map[string]string{}
	for _, project := range []string{"own", "read", "hidden"} {
		member := c.newUserClient("of-"+project, cairn.UserMember, cairn.ProjectID(project))
		ids[project] = c.createShare(member, "docs", gib).GetId()
		c.createSnapshot(member, "docs", "s")
		if _, err := member.Groups().CreateGroup(ctx, &pb.CreateGroupRequest{Name: "g"}); err != nil {
			t.Fatal(err)
		}
		c.mustApply(&fsm.SetSchedule{Share: cairn.ShareID(ids[project]), Schedule: cairn.Schedule{When: "1h", Keep: "1"}})
	}
	grant := &pb.Grant{User: "ann", Project: "read", Role: "reader"}
	if _, err := admin.Roles().GrantRole(ctx, &pb.GrantRoleRequest{Grant: grant}); err != nil {
		t.Fatal(err)
	}
	conn, listed := c.nodeByName("n1").server.Conn(newTestPrincipal("ann", "", "")), []string{}
	for _, method := range slices.Sorted(maps.Keys(methods)) {
		d := methodDescriptor(t, method)
		field := d.Input().Fields().ByName("project")
		if field == nil || methods[method].isChange() || d.IsStreamingServer() {
			continue
		}
		request, response := newMessage(t, d.Input()), newMessage(t, d.Output())
		request.ProtoReflect().Set(field, protoreflect.ValueOfString(allProjects))
		if all := d.Input().Fields().ByName("all"); all != nil {
			request.ProtoReflect().Set(all, protoreflect.ValueOfBool(true))
		}
		err := conn.Invoke(ctx, method, request, response)
		text := protojson.Format(response)
		shows := func(project string) bool {
			return strings.Contains(text, `"`+project+`"`) || strings.Contains(text, ids[project])
		}
		if shows("hidden") {
			t.Errorf("%s shows another project: %s", method, text)
		} else if err == nil && shows("own") && shows("read") {
			listed = append(listed, shortMethodName(method))
		}
	}
	for _, want := range []string{"ListEvents", "ListGroups", "ListSchedules", "ListShares", "ListSnapshots", "ListTasks"} {
		if !slices.Contains(listed, want) {
			t.Errorf("%s does not show both projects", want)
		}
	}
	for project, want := range map[string][2]error{"own": {nil, nil}, "read": {nil, cairn.ErrNotFound}, "hidden": {cairn.ErrNotFound, cairn.ErrNotFound}} {
		_, read := ann.Shares().GetShare(ctx, &pb.GetShareRequest{Share: ids[project]})
		_, write := ann.Snapshots().CreateSnapshot(ctx, &pb.CreateSnapshotRequest{Share: ids[project], Name: "x"})
		events, err := ann.Events().ListEvents(ctx, &pb.ListEventsRequest{Id: ids[project]})
		if !errors.Is(read, want[0]) || !errors.Is(write, want[1]) || err != nil || (len(events.GetEvents()) > 0) != (want[0] == nil) {
			t.Errorf("%s by ID: read %v, write %v, %d events, %v", project, read, write, len(events.GetEvents()), err)
		}
	}
	if err := c.dryRunCreateShare(conn, "read"); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("a change as a reader: %v", err)
	}
	if roles, err := ann.Roles().ListRoles(ctx, &pb.ListRolesRequest{}); err != nil || len(roles.GetGrants()) != 2 {
		t.Errorf("roles: %v, %v", roles, err)
	}

	stream, err := ann.Events().FollowEvents(ctx, &pb.FollowEventsRequest{Project: "read"})
	if err == nil {
		_, err = stream.Recv()
	}
	if _, revoked := admin.Roles().RevokeRole(ctx, &pb.RevokeRoleRequest{Grant: grant}); err != nil || revoked != nil {
		t.Fatal(err, revoked)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("the stream of a revoked role ended with %v", err)
	}

	// A request that names no project must be denied if the user is only a reader of the default
	// project, even if another project would allow it.
	c.grantRole("ann", "own", cairn.UserReader)
	c.grantRole("ann", "read", cairn.UserMember)
	if home, other := c.dryRunCreateShare(conn, ""), c.dryRunCreateShare(conn, "read"); !errors.Is(home, cairn.ErrDenied) || other != nil {
		t.Errorf("in the default project: %v; in the other project: %v", home, other)
	}
}

// TestRoleChangesApplyOnLaggingNode checks that a grant and its revocation take effect on a node
// that has not applied them yet.
func TestRoleChangesApplyOnLaggingNode(t *testing.T) {
	c := newTestCluster(t, 1)
	c.newUserClient("ann", cairn.UserReader, "p")
	node := c.nodeByName("n1")
	conn := node.server.Conn(newTestPrincipal("ann", "", ""))
	list := func() error {
		_, err := pb.NewShareServiceClient(conn).ListShares(t.Context(), &pb.ListSharesRequest{Project: "q"})
		return err
	}
	node.staleView = c.machine.View()
	c.grantRole("ann", "q", cairn.UserMember)
	if err := errors.Join(list(), c.dryRunCreateShare(conn, "q")); err != nil {
		t.Errorf("after the grant: %v", err)
	}
	node.staleView = c.machine.View()
	c.mustApply(&fsm.RevokeRole{User: "ann", Project: "q"})
	if err := list(); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("after the revocation: %v", err)
	}
}
