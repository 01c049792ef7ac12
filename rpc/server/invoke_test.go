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

func principal(user string, role cairn.UserRole, project cairn.ProjectID) Principal {
	return Principal{User: user, Role: role, Project: project, FrontEnd: "test", Address: "10.0.0.5"}
}

// takeAudit returns the entries since its last call.
func (c *testCluster) takeAudit() (entries []audit.Entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	entries, c.audited = c.audited, nil
	return entries
}

// TestInvoke calls the leader and a follower. Both enforce the same limits of a principal.
func TestInvoke(t *testing.T) {
	c := newCluster(t, 2)
	c.user("ann", cairn.UserMember, "p")
	revoked := principal("ann", "", "")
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
		"a member":                      {principal("ann", "", ""), createShare, create(""), nil},
		"a higher role does not widen":  {principal("ann", cairn.UserAdmin, ""), freeze, &pb.FreezePoolRequest{Pool: "n1/data"}, cairn.ErrDenied},
		"another project is not gained": {principal("ann", "", "q"), createShare, create(""), cairn.ErrDenied},
		"narrowed to a project":         {principal("admin", "", "p"), createShare, create("p"), nil},
		"outside of that project":       {principal("admin", "", "p"), createShare, create("q"), cairn.ErrDenied},
		"the cluster from a project":    {principal("admin", "", "p"), freeze, &pb.FreezePoolRequest{Pool: "n1/data"}, cairn.ErrDenied},
		"narrowed to a role":            {principal("admin", cairn.UserReader, ""), createShare, create(""), cairn.ErrDenied},
		"a member without a project":    {principal("admin", cairn.UserMember, ""), createShare, create(""), cairn.ErrDenied},
		"an unknown role":               {principal("admin", "king", ""), createShare, create(""), cairn.ErrInvalid},
		"an unknown user":               {principal("eve", "", ""), createShare, create(""), cairn.ErrUnauthenticated},
		"a revoked certificate":         {revoked, createShare, create(""), cairn.ErrUnauthenticated},
		"no principal":                  {Principal{}, createShare, create(""), cairn.ErrUnauthenticated},
		"a credential":                  {principal("ann", "", ""), pb.UserService_CreateLogin_FullMethodName, &pb.CreateLoginRequest{}, cairn.ErrDenied},
		"a method of nodes":             {principal("admin", "", ""), "/cairn.peer.v1.ConsoleService/RedeemLogin", create(""), cairn.ErrNotSupported},
		"another method's request":      {principal("admin", "", ""), freeze, create(""), cairn.ErrInvalid},
		"no request":                    {principal("admin", "", ""), freeze, nil, cairn.ErrInvalid},
	} {
		for _, node := range []string{"n1", "n2"} {
			if _, err := c.node(node).server.Invoke(t.Context(), test.who, test.method, test.request); !errors.Is(err, test.want) {
				t.Errorf("%s, on %s: got %v, want %v", name, node, err, test.want)
			}
		}
	}
	c.takeAudit()
	shares := pb.NewShareServiceClient(c.node("n2").server.Conn(principal("admin", "", "p")))
	created, err := shares.CreateShare(t.Context(), &pb.CreateShareRequest{Name: "docs", Size: gib})
	if err != nil || created.GetShare().GetProject() != "p" {
		t.Fatalf("got %v, %v; want a share in project p", created, err)
	}
	if got := c.takeAudit(); len(got) != 1 || got[0].Via != "test" || got[0].Address != "10.0.0.5" || got[0].Role != "member" {
		t.Errorf("audit: %+v", got)
	}
	if !slices.ContainsFunc(slices.Collect(c.machine.View().EventsOf("p", 0)), func(e *cairn.Event) bool { return e.Via == "test" && e.Address == "10.0.0.5" }) {
		t.Error("no event names the front end")
	}
}

// TestOldLeaderCannotWidenAPrincipal: released leaders know only the keys of a certificate.
func TestOldLeaderCannotWidenAPrincipal(t *testing.T) {
	narrowed := principal("admin", "", "p")
	narrowed.Serial = serialOf("admin")
	for _, p := range []Principal{narrowed, principal("admin", "", ""), {User: "admin", Token: "t", FrontEnd: "test"}} {
		md, err := p.caller().forwardedMetadata()
		if err != nil || len(md.Get(forwardedFor)) > 0 {
			t.Errorf("%+v is forwarded as %v, %v", p, md, err)
		}
		if got := forwardedCaller(metadata.NewIncomingContext(t.Context(), md)); got == nil || got.claim != p.caller().claim {
			t.Errorf("%+v arrives as %+v", p, got)
		}
	}
	c := newCluster(t, 2)
	old := *c.machine.View().NodeByName("n1")
	old.CommandVersion = fsm.PrincipalVersion - 1
	c.must(&fsm.RegisterNode{Node: old})
	request := &pb.CreateShareRequest{Name: "docs", Size: gib}
	if _, err := c.node("n2").server.Invoke(t.Context(), narrowed, pb.ShareService_CreateShare_FullMethodName, request); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("narrowed: got %v, want ErrUpgrade", err)
	}
	narrowed.Project = "" // as the console calls
	if _, err := c.node("n2").server.Invoke(t.Context(), narrowed, pb.ShareService_CreateShare_FullMethodName, request); err != nil {
		t.Errorf("a plain certificate: %v", err)
	}
}

// countingLimiter admits one call at a time.
type countingLimiter struct{ slots chan struct{} }

func (l countingLimiter) Acquire(string) (func(), error) {
	select {
	case l.slots <- struct{}{}:
		return func() { <-l.slots }, nil
	default:
		return nil, cairn.ErrUnavailable
	}
}

func (countingLimiter) AdmitRequest(context.Context, string, proto.Message) error { return nil }

// TestInvokeStream: a stream delivers events, occupies a slot, and ends when its user is deleted.
func TestInvokeStream(t *testing.T) {
	c := newCluster(t, 1)
	c.user("ann", cairn.UserReader, "p")
	s := c.node("n1").server
	s.cfg.Limiter = countingLimiter{make(chan struct{}, 1)}
	stream, err := pb.NewEventServiceClient(s.Conn(principal("ann", "", ""))).FollowEvents(t.Context(), &pb.FollowEventsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if first, err := stream.Recv(); err != nil || first.GetEvent().GetKind() != "user.created" {
		t.Fatalf("got %v, %v", first, err)
	}
	admin := s.Conn(principal("admin", "", ""))
	if err := get(t.Context(), admin); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("a call beyond the limit: %v", err)
	}
	c.must(&fsm.DeleteUser{Name: "ann"})
	for err == nil {
		_, err = stream.Recv()
	}
	if !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("the stream ended with %v", err)
	}
	if got := c.takeAudit(); len(got) != 1 || got[0].Call != "FollowEvents" || !got[0].Refused {
		t.Errorf("audit: %+v", got)
	}
	if err := get(t.Context(), admin); err != nil {
		t.Errorf("a call after the stream: %v", err)
	}
}

// TestEveryChangeIsAudited calls each method of the protos with an idempotency key, if it has one.
func TestEveryChangeIsAudited(t *testing.T) {
	c := newCluster(t, 1)
	conn := c.raw(c.ca.issue(t, "user", "admin", serialOf("admin")), "n1")
	for _, method := range served(t) {
		d := describe(t, method)
		if !strings.HasPrefix(method, "/cairn.v1.") || d.IsStreamingServer() && !methods[method].changes() {
			continue
		}
		request, want := newMessage(t, d.Input()), "[]"
		if field := d.Input().Fields().ByName("mutation"); field != nil {
			request.ProtoReflect().Set(field, protoreflect.ValueOfMessage(with(method).ProtoReflect()))
		}
		if methods[method].changes() {
			want = fmt.Sprint([]string{callOf(method), method})
		}
		stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
		if err == nil {
			err = errors.Join(stream.SendMsg(request), stream.CloseSend())
		}
		if err != nil {
			t.Fatal(err)
		}
		for err == nil { // most requests are invalid, which is audited too
			err = stream.RecvMsg(newMessage(t, d.Output()))
		}
		got := []string{}
		for _, e := range c.takeAudit() {
			got = append(got, e.Call, e.Request)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s: audited %v, want %s", method, got, want)
		}
	}
}

func TestIdempotencyKeyWithOtherValues(t *testing.T) {
	c := newCluster(t, 2)
	c.share(c.admin("n1"), "docs", gib)
	for _, node := range []string{"n1", "n2"} {
		shares := pb.NewShareServiceClient(c.node(node).server.Conn(principal("admin", "", "")))
		describe := func(text string) error {
			_, err := shares.UpdateShare(t.Context(), &pb.UpdateShareRequest{Mutation: with(node), Share: "docs", Description: &text})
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
