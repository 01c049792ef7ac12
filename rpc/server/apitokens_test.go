package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (c *testCluster) createAPIToken(tokens pb.TokenServiceClient, token *pb.ApiToken, ttl time.Duration) string {
	c.t.Helper()
	created, err := tokens.CreateToken(c.t.Context(), &pb.CreateTokenRequest{Token: token, TtlSeconds: int64(ttl / time.Second)})
	if err != nil {
		c.t.Fatal(err)
	}
	return created.GetSecret()
}

// connWithToken returns an in-process connection to follower n2, authenticated with an API token.
func (c *testCluster) connWithToken(secret string) grpc.ClientConnInterface {
	c.t.Helper()
	s := c.nodeByName("n2").server
	p, err := s.Authenticate(c.t.Context(), secret, cairn.ViaJSON, "10.0.0.5", "")
	if err != nil {
		c.t.Fatal(err)
	}
	return s.Conn(p)
}

func (c *testCluster) grantRole(user string, project cairn.ProjectID, role cairn.UserRole) {
	c.t.Helper()
	c.mustApply(&fsm.GrantRole{Grant: cairn.Grant{User: user, Project: project, Role: role}})
}

func (c *testCluster) dryRunCreateShare(conn grpc.ClientConnInterface, project string) error {
	request := &pb.CreateShareRequest{Name: "new", Size: gib, Project: project, Mutation: &pb.Mutation{DryRun: true}}
	_, err := pb.NewShareServiceClient(conn).CreateShare(c.t.Context(), request)
	return err
}

func TestTokenIsLimitedByItsUsersCurrentRights(t *testing.T) {
	c := newTestCluster(t, 2)
	ann := c.newUserClient("ann", cairn.UserMember, "p").Tokens()
	c.grantRole("ann", "q", cairn.UserMember)
	secret := c.createAPIToken(ann, &pb.ApiToken{Name: "all"}, 0)
	all, onlyQ := c.connWithToken(secret), c.connWithToken(c.createAPIToken(ann, &pb.ApiToken{Name: "q", Project: "q"}, 0))
	reader := c.connWithToken(c.createAPIToken(ann, &pb.ApiToken{Name: "reader", Role: "reader"}, time.Hour))
	expect := func(what string, got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	expect("in a granted project", c.dryRunCreateShare(all, "q"), nil)
	expect("in its project", c.dryRunCreateShare(onlyQ, ""), nil)
	expect("outside of its project", c.dryRunCreateShare(onlyQ, "p"), cairn.ErrDenied)
	expect("a reader reads", callListTypes(t.Context(), reader), nil)
	expect("a reader writes", c.dryRunCreateShare(reader, ""), cairn.ErrDenied)
	c.grantRole("ann", "q", cairn.UserReader)
	expect("after the user's role was lowered", c.dryRunCreateShare(onlyQ, ""), cairn.ErrDenied)

	s := c.nodeByName("n2").server
	s.cfg.Now = func() time.Time { return time.Now().Add(2 * time.Hour) }
	expect("after its expiry", callListTypes(t.Context(), reader), cairn.ErrUnauthenticated)
	s.cfg.Now = func() time.Time { return time.Now().Add(2 * day) }
	expect("after the expiry of the user's certificate", callListTypes(t.Context(), all), cairn.ErrUnauthenticated)
	s.cfg.Now = time.Now

	var state strings.Builder
	if _, err := c.machine.Snapshot().WriteTo(&state); err != nil {
		t.Fatal(err)
	}
	password := secret[strings.LastIndex(secret, "_")+1:]
	c.takeAuditEntries()
	for _, wrong := range []string{"", password, secret + "x", bearerPrefix + newID() + "_" + password} {
		_, err := s.Authenticate(t.Context(), wrong, cairn.ViaJSON, "10.0.0.5", pb.TypeService_ListTypes_FullMethodName)
		expect("a wrong secret", err, cairn.ErrUnauthenticated)
		entries := c.takeAuditEntries()
		if len(entries) != 1 || !entries[0].Refused || entries[0].Call != "ListTypes" {
			t.Errorf("audit: %+v", entries)
		}
		if strings.Contains(fmt.Sprint(entries, err, state.String()), password) {
			t.Error("the audit log, the error or the state contains the secret")
		}
	}
	c.mustApply(&fsm.DeleteUser{Name: "ann"})
	c.newUserClient("ann", cairn.UserMember, "p")
	expect("with a new user of the same name", callListTypes(t.Context(), all), cairn.ErrUnauthenticated)
}

func TestTokenCannotCreateStrongerCredentials(t *testing.T) {
	c := newTestCluster(t, 2)
	ctx, admin := t.Context(), c.adminClient().Tokens()
	c.newUserClient("ann", cairn.UserMember, "p")
	full := c.connWithToken(c.createAPIToken(admin, &pb.ApiToken{Name: "full"}, time.Hour))
	reader := pb.NewTokenServiceClient(c.connWithToken(c.createAPIToken(admin, &pb.ApiToken{Name: "reader", Role: "reader", Project: "p"}, time.Hour)))
	for name, test := range map[string]struct {
		by    pb.TokenServiceClient
		token *pb.ApiToken
		ttl   int64
		want  error
	}{
		"a higher role":              {reader, &pb.ApiToken{Name: "x", Role: "member"}, 0, cairn.ErrDenied},
		"another project":            {reader, &pb.ApiToken{Name: "x", Project: "q"}, 0, cairn.ErrDenied},
		"another user":               {reader, &pb.ApiToken{Name: "x", User: "ann"}, 0, cairn.ErrDenied},
		"a longer lifetime":          {reader, &pb.ApiToken{Name: "x"}, 7200, cairn.ErrDenied},
		"more than its user has":     {admin, &pb.ApiToken{Name: "x", User: "ann", Role: "admin"}, 0, cairn.ErrDenied},
		"a member without a project": {admin, &pb.ApiToken{Name: "x", Role: "member"}, 0, cairn.ErrInvalid},
		"an operator of a project":   {admin, &pb.ApiToken{Name: "x", Role: "operator", Project: "p"}, 0, cairn.ErrInvalid},
		"a name that is in use":      {admin, &pb.ApiToken{Name: "full"}, 0, cairn.ErrExists},
		"no name":                    {admin, nil, 0, cairn.ErrInvalid},
		"for another user":           {admin, &pb.ApiToken{Name: "x", User: "ann"}, 0, nil},
	} {
		if _, err := test.by.CreateToken(ctx, &pb.CreateTokenRequest{Token: test.token, TtlSeconds: test.ttl}); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
	for _, method := range registeredMethods(t) {
		if d := methodDescriptor(t, method); needsCertificate(method) {
			if err := full.Invoke(ctx, method, newMessage(t, d.Input()), newMessage(t, d.Output())); !errors.Is(err, cairn.ErrDenied) {
				t.Errorf("%s with a token: %v", method, err)
			}
		}
	}

	request := &pb.CreateTokenRequest{Mutation: newMutation("key"), Token: &pb.ApiToken{Name: "strong"}}
	first, err := admin.CreateToken(ctx, request)
	if again, errAgain := admin.CreateToken(ctx, request); err != nil || errAgain != nil || again.GetSecret() != first.GetSecret() {
		t.Errorf("retry = %v, %v; want the first response %v, %v", again, errAgain, first, err)
	}
	if other, err := reader.CreateToken(ctx, request); err == nil {
		t.Errorf("a retry with a weaker token and the same idempotency key returned %v", other)
	}

	child := c.connWithToken(c.createAPIToken(reader, &pb.ApiToken{Name: "child"}, 0))
	list, err := reader.ListTokens(ctx, &pb.ListTokensRequest{})
	if got := list.GetTokens(); err != nil || len(got) != 2 || got[0].GetProject() != "p" || got[0].GetRole() != "reader" || got[0].GetExpiresAt() != got[1].GetExpiresAt() {
		t.Errorf("ListTokens() as reader = %v, %v; want the token and its child, with the same limits", got, err)
	}
	if _, err := reader.DeleteToken(ctx, &pb.DeleteTokenRequest{Name: "full"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("deleting a stronger token as reader: %v", err)
	}
	if _, err := admin.DeleteToken(ctx, &pb.DeleteTokenRequest{Name: "reader"}); err != nil {
		t.Fatal(err)
	}
	if err := callListTypes(ctx, child); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("the child of a deleted token: %v", err)
	}
}
