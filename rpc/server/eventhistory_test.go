package server

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestShareEventsIncludeChildrenAndOutliveShare checks that a share's events include its snapshots
// and replicas, record the user and address even for forwarded calls, and outlive the share.
func TestShareEventsIncludeChildrenAndOutliveShare(t *testing.T) {
	c := newTestCluster(t, 2)
	api, ann := c.adminClient(), c.newUserClient("ann", cairn.UserMember, "p")
	c.createShare(api, "other", gib)
	c.createShare(api, "docs", gib)
	c.createSnapshot(api, "docs", "monday")
	from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 7)}}
	elsewhere := c.dialRaw(c.ca.issueCertificate(t, "user", "admin", serialOf("admin")), "n2", grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) {
		return from.DialContext(ctx, "tcp", to)
	}))
	if _, err := pb.NewSnapshotServiceClient(elsewhere).DeleteSnapshot(t.Context(), &pb.DeleteSnapshotRequest{Snapshot: "monday", Share: "docs"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	history := func() (seen []string, resource string) {
		t.Helper()
		response, err := api.Events().ListEvents(t.Context(), &pb.ListEventsRequest{Resource: "share/docs"})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range response.GetEvents() {
			seen = append(seen, e.GetKind()+" "+e.GetUser()+" "+e.GetAddress()+" "+e.GetVia())
		}
		return seen, response.GetResource()
	}
	want := []string{
		"share.creating admin 127.0.0.1 grpc", "share.created   ", "snapshot.creating admin 127.0.0.1 grpc", "snapshot.created   ",
		"snapshot.deleting admin 127.0.0.7 grpc", "snapshot.deleted   ",
	}
	got, resource := history()
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	bob := c.newUserClient("bob", cairn.UserMember, "default")
	response, err := bob.Events().ListEvents(t.Context(), &pb.ListEventsRequest{Resource: resource})
	if err != nil || response.GetEvents()[0].GetUser() != "admin" || response.GetEvents()[0].GetAddress() != "" {
		t.Errorf("a member of the project sees %v, %v; want the user name without the address", response, err)
	}
	first, err := followEvents(t, api, &pb.FollowEventsRequest{Resource: resource, After: 5}).Recv()
	if err != nil || first.GetEvent().GetResource() != "share/docs" {
		t.Errorf("first streamed event: %v, %v", first, err)
	}
	if _, err := api.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "docs", Now: true}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	if c.machine.View().ShareByName("default", cairn.FormatFiles, "docs") != nil {
		t.Fatal("the share still exists")
	}
	got, again := history()
	if want = append(want, "share.deleting admin 127.0.0.1 grpc", "share.deleted   "); !slices.Equal(got, want) || again != resource {
		t.Errorf("after deleting the share: %s\ngot  %q\nwant %q", again, got, want)
	}
	if _, err := ann.Events().ListEvents(t.Context(), &pb.ListEventsRequest{Resource: "share/docs"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("events of another project: %v", err)
	}
	if response, err := ann.Events().ListEvents(t.Context(), &pb.ListEventsRequest{Resource: resource}); err != nil || len(response.GetEvents()) > 0 {
		t.Errorf("events of another project, by ID: %v, %v", response, err)
	}
}
