package server

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestOnlyNodeItselfMayActForConsoleUser checks that a node which calls itself for a console user
// gets exactly that user's rights, and that other nodes and users cannot impersonate a user this
// way.
func TestOnlyNodeItselfMayActForConsoleUser(t *testing.T) {
	c := newTestCluster(t, 2)
	c.newUserClient("ann", cairn.UserMember, "p")
	c.newUserClient("bob", cairn.UserReader, "p")
	// Both connections go to n2, a follower. One presents n2's own certificate, the other that of
	// the leader n1.
	own, other := c.dialRaw(c.nodeByName("n2").cert, "n2"), c.dialRaw(c.nodeByName("n1").cert, "n2")
	bob := c.dialRaw(c.ca.issueCertificate(t, "user", "bob", serialOf("bob")), "n2")
	as := func(name, serial string) context.Context { return OnBehalf(t.Context(), name, serial, "10.0.0.5") }
	list := func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewShareServiceClient(conn).ListShares(ctx, &pb.ListSharesRequest{})
		return errs.FromStatus(err)
	}
	create := func(ctx context.Context, conn *grpc.ClientConn, name string) error {
		_, err := pb.NewShareServiceClient(conn).CreateShare(ctx, &pb.CreateShareRequest{Name: name, Size: gib})
		return errs.FromStatus(err)
	}
	for name, test := range map[string]struct{ got, want error }{
		"read":                       {list(as("ann", serialOf("ann")), own), nil},
		"change, through the leader": {create(as("ann", serialOf("ann")), own, "docs"), nil},
		"insufficient role":          {create(as("bob", serialOf("bob")), own, "mine"), cairn.ErrDenied},
		"a replaced certificate":     {list(as("ann", "abc"), own), cairn.ErrUnauthenticated},
		"nobody":                     {list(as("eve", serialOf("eve")), own), cairn.ErrUnauthenticated},
		"another node":               {list(as("ann", serialOf("ann")), other), cairn.ErrDenied},
		"a user":                     {create(as("ann", serialOf("ann")), bob, "mine"), cairn.ErrDenied},
	} {
		if !errors.Is(test.got, test.want) {
			t.Errorf("%s: %v, want %v", name, test.got, test.want)
		}
	}
	var event *cairn.Event
	for e := range c.machine.View().Events(0) {
		if e.Kind == "share.creating" {
			event = e
		}
	}
	if event == nil || event.User != "ann" || event.Address != "10.0.0.5" || event.Via != cairn.ViaConsole {
		t.Errorf("got event %+v, want ann at 10.0.0.5 via the console", event)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	entries := 0
	for _, e := range c.audited {
		if e.User == "ann" && e.Call == "CreateShare" && e.Via == cairn.ViaConsole && e.Address == "10.0.0.5" {
			entries++
		}
	}
	if entries != 1 {
		t.Errorf("the audit log has %d entries for the change: %+v", entries, c.audited)
	}
}

// TestLoginLinkIsBoundToCallerCertificate checks that the login link is bound to the caller's
// certificate.
func TestLoginLinkIsBoundToCallerCertificate(t *testing.T) {
	c := newTestCluster(t, 1)
	response, err := c.newUserClient("ann", cairn.UserReader, "p").Users().CreateLogin(t.Context(), &pb.CreateLoginRequest{})
	if want := "https://" + testID(101) + "/console/#login=ann." + serialOf("ann"); err != nil || response.GetUrl() != want || response.GetExpiresAt() == "" {
		t.Errorf("got %v, %v; want %s", response, err, want)
	}
}
