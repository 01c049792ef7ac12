package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newTestPrincipal(user string, role cairn.UserRole, project cairn.ProjectID) Principal {
	return Principal{User: user, Role: role, Project: project, FrontEnd: "test", Address: "10.0.0.5"}
}

// takeAuditEntries returns and clears the audit entries recorded so far.
func (c *testCluster) takeAuditEntries() (entries []audit.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	entries, c.audited = c.audited, nil
	return entries
}

// TestInvokeEnforcesPrincipalLimits checks that the leader and a follower enforce the same limits
// on a principal.
func TestInvokeEnforcesPrincipalLimits(t *testing.T) {
	c := newTestCluster(t, 2)
	c.newUserClient("ann", cairn.UserMember, "p")
	revoked := newTestPrincipal("ann", "", "")
	revoked.Serial = "abc"
	create := func(project string) proto.Message {
		return &pb.CreateShareRequest{Name: "docs", Size: gib, Project: project, Mutation: &pb.Mutation{DryRun: true}}
	}
	const createShare, freeze = pb.ShareService_CreateShare_FullMethodName, pb.PoolService_FreezePool_FullMethodName
	for name, test := range map[string]struct {
		who     Principal
		method  string
		request proto.Message
		want    error
	}{
		"a member":                                     {newTestPrincipal("ann", "", ""), createShare, create(""), nil},
		"a higher role grants no rights":               {newTestPrincipal("ann", cairn.UserAdmin, ""), freeze, &pb.FreezePoolRequest{Pool: "n1/data"}, cairn.ErrDenied},
		"another project grants no rights":             {newTestPrincipal("ann", "", "q"), createShare, create(""), cairn.ErrDenied},
		"narrowed to a project":                        {newTestPrincipal("admin", "", "p"), createShare, create("p"), nil},
		"outside of that project":                      {newTestPrincipal("admin", "", "p"), createShare, create("q"), cairn.ErrDenied},
		"cluster-wide call when confined to a project": {newTestPrincipal("admin", "", "p"), freeze, &pb.FreezePoolRequest{Pool: "n1/data"}, cairn.ErrDenied},
		"narrowed to a role":                           {newTestPrincipal("admin", cairn.UserReader, ""), createShare, create(""), cairn.ErrDenied},
		"a member without a project":                   {newTestPrincipal("admin", cairn.UserMember, ""), createShare, create(""), cairn.ErrDenied},
		"an unknown role":                              {newTestPrincipal("admin", "king", ""), createShare, create(""), cairn.ErrInvalid},
		"an unknown user":                              {newTestPrincipal("eve", "", ""), createShare, create(""), cairn.ErrUnauthenticated},
		"a revoked certificate":                        {revoked, createShare, create(""), cairn.ErrUnauthenticated},
		"no principal":                                 {Principal{}, createShare, create(""), cairn.ErrUnauthenticated},
		"a credential":                                 {newTestPrincipal("ann", "", ""), pb.UserService_CreateLogin_FullMethodName, &pb.CreateLoginRequest{}, cairn.ErrDenied},
		"a peer protocol method":                       {newTestPrincipal("admin", "", ""), "/cairn.peer.v1.ConsoleService/RedeemLogin", create(""), cairn.ErrNotSupported},
		"another method's request":                     {newTestPrincipal("admin", "", ""), freeze, create(""), cairn.ErrInvalid},
		"no request":                                   {newTestPrincipal("admin", "", ""), freeze, nil, cairn.ErrInvalid},
	} {
		for _, node := range []string{"n1", "n2"} {
			if _, err := c.nodeByName(node).server.Invoke(t.Context(), test.who, test.method, test.request); !errors.Is(err, test.want) {
				t.Errorf("%s, on %s: got %v, want %v", name, node, err, test.want)
			}
		}
	}
	c.takeAuditEntries()
	shares := pb.NewShareServiceClient(c.nodeByName("n2").server.Conn(newTestPrincipal("admin", "", "p")))
	created, err := shares.CreateShare(t.Context(), &pb.CreateShareRequest{Name: "docs", Size: gib})
	if err != nil || created.GetShare().GetProject() != "p" {
		t.Fatalf("got %v, %v; want a share in project p", created, err)
	}
	if got := c.takeAuditEntries(); len(got) != 1 || got[0].Via != "test" || got[0].Address != "10.0.0.5" || got[0].Role != "member" {
		t.Errorf("audit: %+v", got)
	}
	if !slices.ContainsFunc(slices.Collect(c.machine.View().EventsOf("p", 0)), func(e *cairn.Event) bool { return e.Via == "test" && e.Address == "10.0.0.5" }) {
		t.Error("no event names the front end")
	}
}

// TestOldLeaderCannotWidenCallerRights checks that a caller with restricted rights is never
// forwarded as a plain certificate user. Leaders of earlier releases understand only that form, and
// would grant full rights.
func TestOldLeaderCannotWidenCallerRights(t *testing.T) {
	narrowed := newTestPrincipal("admin", "", "p")
	narrowed.Serial = serialOf("admin")
	for _, p := range []Principal{narrowed, newTestPrincipal("admin", "", ""), {User: "admin", Token: "t", FrontEnd: "test"}} {
		md, err := p.toCaller().forwardedMetadata()
		if err != nil || len(md.Get(forwardedFor)) > 0 {
			t.Errorf("%+v is forwarded as %v, %v", p, md, err)
		}
		if got := forwardedCaller(metadata.NewIncomingContext(t.Context(), md)); got == nil || got.claim != p.toCaller().claim {
			t.Errorf("%+v arrives as %+v", p, got)
		}
	}
	c := newTestCluster(t, 2)
	old := *c.machine.View().NodeByName("n1")
	old.CommandVersion = fsm.PrincipalVersion - 1
	c.mustApply(&fsm.RegisterNode{Node: old})
	request := &pb.CreateShareRequest{Name: "docs", Size: gib}
	if _, err := c.nodeByName("n2").server.Invoke(t.Context(), narrowed, pb.ShareService_CreateShare_FullMethodName, request); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("narrowed: got %v, want ErrUpgrade", err)
	}
	// Without a project restriction, the caller is forwarded as a plain certificate user, which an
	// old leader accepts.
	narrowed.Project = ""
	if _, err := c.nodeByName("n2").server.Invoke(t.Context(), narrowed, pb.ShareService_CreateShare_FullMethodName, request); err != nil {
		t.Errorf("a plain certificate: %v", err)
	}
}

// countingLimiter admits one call at a time.
type countingLimiter struct{ slots chan struct{} }

func (l countingLimiter) AcquireCallSlot(string) (func(), error) {
	select {
	case l.slots <- struct{}{}:
		return func() { <-l.slots }, nil
	default:
		return nil, cairn.ErrUnavailable
	}
}

func (countingLimiter) AdmitRequest(context.Context, string, proto.Message) error { return nil }

// TestInProcessStreamEndsWhenUserIsDeleted checks that an in-process stream delivers events,
// occupies a limiter slot, and ends when its user is deleted.
func TestInProcessStreamEndsWhenUserIsDeleted(t *testing.T) {
	c := newTestCluster(t, 1)
	c.newUserClient("ann", cairn.UserReader, "p")
	s := c.nodeByName("n1").server
	s.cfg.Limiter = countingLimiter{make(chan struct{}, 1)}
	stream, err := pb.NewEventServiceClient(s.Conn(newTestPrincipal("ann", "", ""))).FollowEvents(t.Context(), &pb.FollowEventsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if first, err := stream.Recv(); err != nil || first.GetEvent().GetKind() != "user.created" {
		t.Fatalf("got %v, %v", first, err)
	}
	admin := s.Conn(newTestPrincipal("admin", "", ""))
	if err := callListTypes(t.Context(), admin); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("a call beyond the limit: %v", err)
	}
	c.mustApply(&fsm.DeleteUser{Name: "ann"})
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("the stream ended with %v", err)
	}
	if got := c.takeAuditEntries(); len(got) != 1 || got[0].Call != "FollowEvents" || !got[0].Refused {
		t.Errorf("audit: %+v", got)
	}
	if err := callListTypes(t.Context(), admin); err != nil {
		t.Errorf("a call after the stream: %v", err)
	}
}

// TestEveryChangeIsAudited calls every API method, and checks that exactly the changes are audited,
// with their idempotency keys.
func TestEveryChangeIsAudited(t *testing.T) {
	c := newTestCluster(t, 1)
	conn := c.dialRaw(c.ca.issueCertificate(t, "user", "admin", serialOf("admin")), "n1")
	for _, method := range registeredMethods(t) {
		d := methodDescriptor(t, method)
		if !strings.HasPrefix(method, "/cairn.v1.") || d.IsStreamingServer() && !methods[method].isChange() {
			continue
		}
		request, want := newMessage(t, d.Input()), "[]"
		if field := d.Input().Fields().ByName("mutation"); field != nil {
			request.ProtoReflect().Set(field, protoreflect.ValueOfMessage(newMutation(method).ProtoReflect()))
		}
		if methods[method].isChange() {
			want = fmt.Sprint([]string{shortMethodName(method), method})
		}
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
		if err == nil {
			err = errors.Join(stream.SendMsg(request), stream.CloseSend())
		}
		if err != nil {
			t.Fatal(err)
		}
		for err == nil { // Most requests are invalid, but failures are audited too.
			err = stream.RecvMsg(newMessage(t, d.Output()))
		}
		got := []string{}
		for _, e := range c.takeAuditEntries() {
			got = append(got, e.Call, e.Request)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: audited %v, want %s", method, got, want)
		}
	}
}

func TestIdempotencyKeyReuseIsRejected(t *testing.T) {
	c := newTestCluster(t, 2)
	c.createShare(c.adminClient("n1"), "docs", gib)
	for _, node := range []string{"n1", "n2"} {
		shares := pb.NewShareServiceClient(c.nodeByName(node).server.Conn(newTestPrincipal("admin", "", "")))
		describe := func(text string) error {
			_, err := shares.UpdateShare(t.Context(), &pb.UpdateShareRequest{Mutation: newMutation(node), Share: "docs", Description: &text})
			return err
		}
		if err := errors.Join(describe("first"), describe("first")); err != nil {
			t.Errorf("a retry on %s: %v", node, err)
		}
		if err := describe("second"); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("other values on %s: got %v, want %v", node, err, cairn.ErrInvalid)
		}
	}
}
