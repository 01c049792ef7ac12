package server

import (
	"context"
	"errors"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRootOfNodeMayOnlyReadAndCreateUsersOnThatNode(t *testing.T) {
	c := newTestCluster(t, 2)
	c.newUserClient("bob", cairn.UserMember, "p")
	_, csr, err := client.NewKeyAndCSR("rescue")
	if err != nil {
		t.Fatal(err)
	}
	create := func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewUserServiceClient(conn).CreateUser(ctx, &pb.CreateUserRequest{User: &pb.User{Name: "rescue", Role: "admin"}, Csr: csr})
		return errs.FromStatus(err)
	}
	root, own := metadata.AppendToOutgoingContext(t.Context(), LocalRootKey, "true"), c.dialRaw(c.nodeByName("n2").cert, "n2")
	_, otherMethod := pb.NewUserServiceClient(own).DeleteUser(root, &pb.DeleteUserRequest{Name: "bob"})
	list := func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := pb.NewNodeServiceClient(conn).ListNodes(ctx, &pb.ListNodesRequest{})
		return errs.FromStatus(err)
	}
	if err := list(root, own); err != nil {
		t.Errorf("a read on the own node: %v", err)
	}
	for name, err := range map[string]error{
		"another node":     create(root, c.dialRaw(c.nodeByName("n1").cert, "n2")),
		"a user":           create(root, c.dialRaw(c.ca.issueCertificate(t, "user", "bob", serialOf("bob")), "n2")),
		"in a node's name": create(t.Context(), own),
		"read elsewhere":   list(root, c.dialRaw(c.nodeByName("n1").cert, "n2")),
		"another method":   errs.FromStatus(otherMethod),
	} {
		if !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("%s: %v, want ErrDenied", name, err)
		}
	}
	if err := create(root, own); err != nil { // n2 forwards the call to the leader.
		t.Fatal(err)
	}
	if user := c.machine.View().User("rescue"); user == nil || user.Role != cairn.UserAdmin {
		t.Errorf("got the user %+v, want an administrator", user)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := c.audited[len(c.audited)-1]; last.User != "root:n2" || last.Call != "CreateUser" {
		t.Errorf("the last audit entry is %+v, want CreateUser by root:n2", last)
	}
}

func TestMemberLearnsAddressesOfNodes(t *testing.T) {
	c := newTestCluster(t, 2)
	cert, want := c.ca.issueCertificate(t, "user", "bob", serialOf("bob")), []string{c.nodeByName("n2").address, c.nodeByName("n1").address}
	c.newUserClient("bob", cairn.UserMember, "p")
	api, err := client.Dial(client.Config{Addresses: want[:1], CA: c.ca.pem, Certificate: certPEM(cert), Key: keyPEM(t, cert)})
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	_, err = api.Shares().ListShares(t.Context(), &pb.ListSharesRequest{})
	if got := api.CompleteAddresses(want[:1]); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v and error %v, want %v", got, err, want)
	}
}
