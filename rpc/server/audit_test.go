package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestChangesAndDenialsAreAudited checks that the node which received a call audits each change and
// each denial exactly once, without secrets.
func TestChangesAndDenialsAreAudited(t *testing.T) {
	c := newTestCluster(t, 2)
	admin, bob, ann := c.adminClient("n2"), c.newUserClient("bob", cairn.UserReader, "p"), c.newUserClient("ann", cairn.UserMember, "p")
	c.mustApply(&fsm.DeleteUser{Name: "ann"})
	ctx := t.Context()
	for _, test := range []struct {
		name string
		call func() error
		want string
	}{
		{"a change through another node", func() error {
			_, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Description: "s3cret", Mutation: &pb.Mutation{Token: "t1"}})
			return err
		}, "admin admin 127.0.0.1 grpc CreateShare map[name:docs size:1073741824] ok t1 false"},
		{"a dry run", func() error {
			_, err := admin.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docs", Mutation: &pb.Mutation{DryRun: true}})
			return err
		}, ""},
		{"a read", func() error {
			_, err := admin.Shares().GetShare(ctx, &pb.GetShareRequest{Share: "docs"})
			return err
		}, ""},
		{"a wrong key", func() error {
			_, err := admin.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: "s3cret", Name: "mine", Mutation: &pb.Mutation{Token: "t2"}})
			return err
		}, "admin admin 127.0.0.1 grpc AcceptShare map[name:mine] InvalidArgument t2 true"},
		{"an insufficient role", func() error {
			_, err := bob.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docs"})
			return err
		}, "bob reader 127.0.0.1 grpc DeleteShare map[] PermissionDenied  true"},
		{"another project", func() error {
			_, err := bob.Shares().ListShares(ctx, &pb.ListSharesRequest{Project: "q"})
			return err
		}, "bob reader 127.0.0.1 grpc ListShares map[project:q] PermissionDenied  true"},
		{"a user who was deleted", func() error {
			_, err := ann.Shares().ListShares(ctx, &pb.ListSharesRequest{})
			return err
		}, "ann  127.0.0.1 grpc ListShares map[] Unauthenticated  true"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c.mu.Lock()
			c.audited = nil
			c.mu.Unlock()
			err := test.call()
			c.mu.Lock()
			defer c.mu.Unlock()
			var got []string
			for _, e := range c.audited {
				got = append(got, fmt.Sprint(strings.Join([]string{e.User, e.Role, e.Address, e.Via, e.Call, fmt.Sprint(e.Resource), e.Outcome, e.Request}, " "), " ", e.Refused))
			}
			if want := strings.Split(test.want, "\n"); test.want == "" && len(got) > 0 || test.want != "" && !slices.Equal(got, want) {
				t.Errorf("%v\ngot  %q\nwant %q", err, got, want)
			}
		})
	}
}
