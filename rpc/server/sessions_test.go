package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPasswordSessions(t *testing.T) {
	c := newTestCluster(t, 2)
	ctx, n1, n2 := t.Context(), c.nodeByName("n1").server, c.nodeByName("n2").server
	expect := func(what string, got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("%s: got %v, want %v", what, got, want)
		}
	}
	login := func(user, password string) (string, error) {
		secret, _, err := n1.Login(ctx, Credentials{User: Named{Name: user}, Secret: password, FrontEnd: cairn.ViaOpenStack})
		return secret, err
	}
	verify := func(secret string) (Session, error) {
		return n2.VerifySession(ctx, SessionCheck{Secret: secret, FrontEnd: cairn.ViaOpenStack})
	}
	_, err := c.adminClient().Accounts().CreateAccount(ctx, &pb.CreateAccountRequest{User: &pb.Account{DisplayName: "ann"}, Password: "hunter1"})
	expect("create", err, nil)
	c.takeAuditEntries()
	_, wrong := login("ann", "hunter2")
	_, unknown := login("hunter1", "ann")
	expect("wrong password", wrong, cairn.ErrUnauthenticated)
	if entries := c.takeAuditEntries(); fmt.Sprint(wrong) != fmt.Sprint(unknown) || len(entries) != 2 || strings.Contains(fmt.Sprint(entries), "hunter") {
		t.Errorf("got %v and %v, audited as %v; want equal errors, and two entries without the password", wrong, unknown, entries)
	}
	secret, err := login("ann", "hunter1")
	expect("login", err, nil)
	_, err = verify(strings.Replace(secret, "_e", "_f", 1))
	expect("changed secret", err, cairn.ErrUnauthenticated)
	session, err := verify(secret)
	expect("on another node", err, nil)
	conn := n2.Conn(session.Principal)
	accounts := pb.NewAccountServiceClient(conn)
	expect("without a role", callListTypes(ctx, conn), cairn.ErrDenied)

	n2.cfg.Now = func() time.Time { return time.Now().Add(sessionTTL) }
	_, err = accounts.GetAccount(ctx, &pb.GetAccountRequest{})
	expect("after its expiry", err, cairn.ErrUnauthenticated)
	n2.cfg.Now = time.Now

	_, err = accounts.SetPassword(ctx, &pb.SetPasswordRequest{User: "admin", Password: "new"})
	expect("another user's password", err, cairn.ErrDenied)
	_, err = accounts.SetPassword(ctx, &pb.SetPasswordRequest{Password: "new"})
	expect("without the old password", err, cairn.ErrUnauthenticated)
	_, err = accounts.SetPassword(ctx, &pb.SetPasswordRequest{Password: "new", OldPassword: "hunter1"})
	expect("forwarded password change", err, nil)
	_, err = accounts.GetAccount(ctx, &pb.GetAccountRequest{})
	expect("after the change", err, cairn.ErrUnauthenticated)
}

func TestSubjectIsRecordedAndCannotSetPasswords(t *testing.T) {
	c := newTestCluster(t, 2)
	conn := c.nodeByName("n2").server.Conn(Principal{User: "admin", Subject: "u1", FrontEnd: cairn.ViaOpenStack})
	created, err := pb.NewShareServiceClient(conn).CreateShare(t.Context(), &pb.CreateShareRequest{Name: "data", Size: gib})
	if entries := c.takeAuditEntries(); err != nil || created.GetShare().GetCreator() != "u1" || len(entries) != 1 || entries[0].User != "u1" {
		t.Errorf("got %v, %v, audited as %v; want the user u1", created, err, entries)
	}
	if _, err := pb.NewAccountServiceClient(conn).SetPassword(t.Context(), &pb.SetPasswordRequest{Password: "new"}); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("got %v, want ErrDenied", err)
	}
}
