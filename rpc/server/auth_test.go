package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// registeredMethods returns the sorted full names of all methods that a Server registers.
func registeredMethods(t *testing.T) []string {
	t.Helper()
	g := grpc.NewServer()
	New(Config{}).Register(g)
	var all []string
	for service, info := range g.GetServiceInfo() {
		for _, m := range info.Methods {
			all = append(all, "/"+service+"/"+m.Name)
		}
	}
	slices.Sort(all)
	return all
}

func methodDescriptor(t *testing.T, method string) protoreflect.MethodDescriptor {
	t.Helper()
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(method[1:], "/", ".")))
	if err != nil {
		t.Fatal(err)
	}
	return found.(protoreflect.MethodDescriptor)
}

func newMessage(t *testing.T, d protoreflect.MessageDescriptor) proto.Message {
	t.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return kind.New().Interface()
}

// TestEveryMethodHasAccessPolicy checks that the methods table has a consistent entry for every
// registered method, and no others.
func TestEveryMethodHasAccessPolicy(t *testing.T) {
	all := registeredMethods(t)
	for _, method := range all {
		rule, known := methods[method]
		if !known {
			t.Errorf("%s is not in the table", method)
			continue
		}
		if hasKey := methodDescriptor(t, method).Input().Fields().ByName("mutation") != nil; hasKey != rule.isChange() {
			t.Errorf("%s: has a Mutation = %v, but isChange() = %v", method, hasKey, rule.isChange())
		}
		// These methods change only the caller's own credentials.
		own := method == pb.UserService_RefreshUser_FullMethodName || strings.Contains(method, "TokenService") ||
			method == pb.AccountService_SetPassword_FullMethodName || method == pb.AccountService_RevokeSession_FullMethodName
		if rule.isChange() && !own && roleRank[rule.minRole] <= roleRank[cairn.UserReader] {
			t.Errorf("%s changes state but readers may call it", method)
		}
	}
	for method := range methods {
		if !slices.Contains(all, method) {
			t.Errorf("%s is in the methods table but is not registered", method)
		}
	}
}

// callWithEmptyRequest calls a method with an empty request and returns the status code.
func callWithEmptyRequest(t *testing.T, conn *grpc.ClientConn, method string) codes.Code {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	d := methodDescriptor(t, method)
	req, response := newMessage(t, d.Input()), newMessage(t, d.Output())
	if !d.IsStreamingServer() {
		return status.Code(conn.Invoke(ctx, method, req, response))
	}
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: d.IsStreamingClient()}, method)
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.SendMsg(req); err != nil && !errors.Is(err, io.EOF) { // After io.EOF, RecvMsg returns the status.
		t.Fatal(err)
	}
	if err := stream.CloseSend(); err != nil {
		t.Fatal(err)
	}
	return status.Code(stream.RecvMsg(response))
}

// TestRolesAuthorisedForEachMethod calls every method in every role and compares the authorised
// roles with the golden table.
func TestRolesAuthorisedForEachMethod(t *testing.T) {
	c := newTestCluster(t, 1)
	roles := []struct {
		name string
		user cairn.User
	}{
		{"admin", cairn.User{Name: "admin", Role: cairn.UserAdmin}},
		{"operator", cairn.User{Name: "op", Role: cairn.UserOperator}},
		{"reader", cairn.User{Name: "all", Role: cairn.UserReader}},
		{"member@p", cairn.User{Name: "ann", Role: cairn.UserMember, Project: "p"}},
		{"reader@p", cairn.User{Name: "bob", Role: cairn.UserReader, Project: "p"}},
	}
	conns := map[string]*grpc.ClientConn{"node": c.dialRaw(c.nodeByName("n1").cert, "n1")}
	order := []string{}
	for _, role := range roles {
		order = append(order, role.name)
		if role.user.Name != "admin" {
			row := role.user
			row.Serial, row.ExpiresAt = serialOf(row.Name), time.Now().Add(day).UnixNano()
			c.mustApply(&fsm.CreateUser{User: row})
		}
		conns[role.name] = c.dialRaw(c.ca.issueCertificate(t, "user", role.user.Name, serialOf(role.user.Name)), "n1")
	}
	// Create an event that each role may see, so that FollowEvents does not block.
	for _, project := range []cairn.ProjectID{cairn.DefaultProject, "p"} {
		c.mustApply(&fsm.SetQuota{Quota: cairn.Quota{Project: project}})
	}
	datadriven.RunTest(t, "testdata/authorisation", func(t *testing.T, _ *datadriven.TestData) string {
		var out strings.Builder
		for _, method := range registeredMethods(t) {
			var allowed []string
			for _, role := range append(order, "node") {
				switch callWithEmptyRequest(t, conns[role], method) {
				case codes.PermissionDenied, codes.Unauthenticated:
				default:
					allowed = append(allowed, role)
				}
			}
			fmt.Fprintf(&out, "%-55s %s\n", strings.TrimPrefix(method, "/"), strings.Join(allowed, " "))
		}
		return out.String()
	})
}

// dialRaw returns a plain gRPC connection to a node, without the retries and idempotency tokens of
// Cairn's client.
func (c *testCluster) dialRaw(cert tls.Certificate, node string, opts ...grpc.DialOption) *grpc.ClientConn {
	c.t.Helper()
	conn, err := grpc.NewClient(c.nodeByName(node).address, append(opts, grpc.WithTransportCredentials(credentials.NewTLS(c.ca.clientTLS(cert))))...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// callListTypes makes a read-only call that every role may make, and returns its error as a client
// sees it.
func callListTypes(ctx context.Context, conn grpc.ClientConnInterface) error {
	_, err := pb.NewTypeServiceClient(conn).ListTypes(ctx, &pb.ListTypesRequest{})
	return errs.FromStatus(err)
}

func TestInvalidCertificatesAreRejected(t *testing.T) {
	c := newTestCluster(t, 1)
	c.mustApply(&fsm.CreateUser{User: cairn.User{Name: "old", Role: cairn.UserReader, Serial: serialOf("old"), ExpiresAt: time.Now().Add(-time.Second).UnixNano()}})
	for name, test := range map[string]struct {
		cert tls.Certificate
		want error
		text string
	}{
		"known":          {c.ca.issueCertificate(t, "user", "admin", serialOf("admin")), nil, ""},
		"replaced":       {c.ca.issueCertificate(t, "user", "admin", "abc"), cairn.ErrUnauthenticated, "replaced by a newer one"},
		"never a user":   {c.ca.issueCertificate(t, "user", "eve", serialOf("eve")), cairn.ErrUnauthenticated, "not a user of this cluster"},
		"expired row":    {c.ca.issueCertificate(t, "user", "old", serialOf("old")), cairn.ErrUnauthenticated, "expired"},
		"node":           {c.nodeByName("n1").cert, cairn.ErrDenied, "in its own name"},
		"removed node":   {c.ca.issueCertificate(t, "node", testID(999), "ff"), cairn.ErrUnauthenticated, "not a node of this cluster"},
		"neither":        {c.ca.issueCertificate(t, "printer", "lp0", "ff"), cairn.ErrUnauthenticated, "neither a user nor a node"},
		"name with path": {c.ca.issueCertificate(t, "user", "admin/x", serialOf("admin")), cairn.ErrUnauthenticated, "neither a user nor a node"},
	} {
		t.Run(name, func(t *testing.T) {
			err := callListTypes(t.Context(), c.dialRaw(test.cert, "n1"))
			if !errors.Is(err, test.want) || err != nil && !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want %v with %q", err, test.want, test.text)
			}
		})
	}
	t.Run("no certificate", func(t *testing.T) {
		if err := callListTypes(t.Context(), c.dialRaw(tls.Certificate{}, "n1")); err == nil {
			t.Error("the call was accepted")
		}
	})
	t.Run("other CA", func(t *testing.T) {
		if err := callListTypes(t.Context(), c.dialRaw(newTestCA(t).issueCertificate(t, "user", "admin", serialOf("admin")), "n1")); err == nil {
			t.Error("the call was accepted")
		}
	})
}

// TestDeletedUserIsRejected checks that a deleted user is rejected on an open connection and in a
// running stream. It also checks that a node never rejects an unknown user without a linearizable
// read.
func TestDeletedUserIsRejected(t *testing.T) {
	c := newTestCluster(t, 1)
	bob := c.newUserClient("bob", cairn.UserReader, "")
	if _, err := bob.Types().ListTypes(t.Context(), &pb.ListTypesRequest{}); err != nil {
		t.Fatal(err)
	}
	stream, err := bob.Events().FollowEvents(t.Context(), &pb.FollowEventsRequest{Project: allProjects})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.adminClient().Users().DeleteUser(t.Context(), &pb.DeleteUserRequest{Name: "bob"}); err != nil {
		t.Fatal(err)
	}
	if _, err := bob.Types().ListTypes(t.Context(), &pb.ListTypesRequest{Read: &pb.Read{Stale: true}}); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("after the deletion: %v", err)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("the stream ended with %v", err)
	}
	c.injectErrors(fmt.Errorf("no quorum: %w", cairn.ErrUnavailable))
	eve := c.dialRaw(c.ca.issueCertificate(t, "user", "eve", serialOf("eve")), "n1")
	if err := callListTypes(t.Context(), eve); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("a user missing from the local state: %v, want ErrUnavailable", err)
	}
}

// TestOnlyNodesMayForwardCalls checks that only a node may call on behalf of a user, only with that
// user's current certificate, and only for methods that run on the leader.
func TestOnlyNodesMayForwardCalls(t *testing.T) {
	c := newTestCluster(t, 1)
	c.newUserClient("ann", cairn.UserMember, "p")
	node, ann := c.dialRaw(c.nodeByName("n1").cert, "n1"), c.dialRaw(c.ca.issueCertificate(t, "user", "ann", serialOf("ann")), "n1")
	as := func(name, serial string) context.Context {
		return metadata.AppendToOutgoingContext(t.Context(), forwardedFor, name, forwardedSerial, serial)
	}
	freeze := func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewPoolServiceClient(conn).FreezePool(ctx, &pb.FreezePoolRequest{Pool: "n1/data"})
		return errs.FromStatus(err)
	}
	for name, test := range map[string]struct {
		got, want error
	}{
		"node for the administrator": {freeze(as("admin", serialOf("admin")), node), nil},
		"node for a member":          {freeze(as("ann", serialOf("ann")), node), cairn.ErrDenied},
		"node with an old serial":    {freeze(as("admin", "abc"), node), cairn.ErrUnauthenticated},
		"node for an unknown user":   {freeze(as("eve", serialOf("eve")), node), cairn.ErrUnauthenticated},
		"node without a user":        {freeze(t.Context(), node), cairn.ErrDenied},
		"node for a local read":      {callListTypes(as("admin", serialOf("admin")), node), cairn.ErrDenied},
		"user for the administrator": {freeze(as("admin", serialOf("admin")), ann), cairn.ErrDenied},
	} {
		if !errors.Is(test.got, test.want) {
			t.Errorf("%s: %v, want %v", name, test.got, test.want)
		}
	}
}

// TestMembersSeeTheirProjectOnly checks that a user who is bound to a project cannot find the
// resources of other projects.
func TestMembersSeeTheirProjectOnly(t *testing.T) {
	c := newTestCluster(t, 1)
	admin, ann := c.adminClient(), c.newUserClient("ann", cairn.UserMember, "p")
	foreign := c.createShare(admin, "backups", gib)
	snap := c.createSnapshot(admin, "backups", "s1")
	own := c.createShare(ann, "mine", gib)
	if own.GetProject() != "p" {
		t.Fatalf("a member's share is in project %s", own.GetProject())
	}
	ctx := t.Context()
	calls := map[string]func() error{
		"get by ID": func() error {
			_, err := ann.Shares().GetShare(ctx, &pb.GetShareRequest{Share: foreign.GetId()})
			return err
		},
		"get by name": func() error { _, err := ann.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "backups"}); return err },
		"delete": func() error {
			_, err := ann.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: foreign.GetId()})
			return err
		},
		"snapshot": func() error {
			_, err := ann.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: snap.GetId()})
			return err
		},
		"clone": func() error {
			_, err := ann.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "stolen", SourceSnapshot: snap.GetId()})
			return err
		},
		"access": func() error {
			_, err := ann.Access().ListAccess(ctx, &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: foreign.GetId()}})
			return err
		},
		"why": func() error {
			_, err := ann.Cluster().Why(ctx, &pb.WhyRequest{Resource: "share/" + foreign.GetId()})
			return err
		},
		"task": func() error {
			_, err := ann.Tasks().GetTask(ctx, &pb.GetTaskRequest{Share: foreign.GetId()})
			return err
		},
		"replica": func() error {
			_, err := ann.Cluster().Why(ctx, &pb.WhyRequest{Resource: "replica/" + foreign.GetReplicas()[0].GetId()})
			return err
		},
	}
	for _, name := range slices.Sorted(maps.Keys(calls)) {
		if err := calls[name](); !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("%s: %v, want not found", name, err)
		}
	}
	for name, call := range map[string]func() error{
		"all projects": func() error { _, err := ann.Shares().ListShares(ctx, &pb.ListSharesRequest{Project: "*"}); return err },
		"other project": func() error {
			_, err := ann.Shares().ListShares(ctx, &pb.ListSharesRequest{Project: "default"})
			return err
		},
		"node": func() error { _, err := ann.Cluster().Why(ctx, &pb.WhyRequest{Resource: "node/n1"}); return err },
	} {
		if err := call(); !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("%s: %v, want denied", name, err)
		}
	}
	list, err := ann.Shares().ListShares(ctx, &pb.ListSharesRequest{})
	if err != nil || len(list.GetShares()) != 1 || list.GetShares()[0].GetName() != "mine" {
		t.Errorf("list: %v, %v", list, err)
	}
	events, err := ann.Events().ListEvents(ctx, &pb.ListEventsRequest{Id: foreign.GetId()})
	if err != nil || len(events.GetEvents()) != 0 {
		t.Errorf("events of another project's share: %v, %v", events, err)
	}
	if all, err := admin.Shares().ListShares(ctx, &pb.ListSharesRequest{Project: "*"}); err != nil || len(all.GetShares()) != 2 {
		t.Errorf("the administrator's list: %v, %v", all, err)
	}
}

func TestCertificateMustNameOneIdentity(t *testing.T) {
	ca := newTestCA(t)
	serial := "00ab"
	cert := ca.issueCertificate(t, "user", "ann", serial)
	leaf, err := parseLeaf(cert)
	if err != nil {
		t.Fatal(err)
	}
	who, err := claimFromCertificate(leaf)
	if err != nil || who.user != "ann" || who.serial != "ab" {
		t.Errorf("claim %+v, %v", who, err)
	}
	leaf.URIs = append(leaf.URIs, leaf.URIs[0])
	if _, err := claimFromCertificate(leaf); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("two identities: %v", err)
	}
}
