package server

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// LocalRootKey is the gRPC metadata key with which a caller that has a node's certificate may read
// on that node, and call CreateUser and the methods that reveal the cluster's keys. This grants
// nothing new: a user who can read the node's key can also read its state, and the CA's key.
const LocalRootKey = "cairn-local-root"

func isLocalRootCall(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, LocalRootKey)) > 0
}

// localRootCaller returns a caller who is not a stored user, since all of those may be lost. It is
// an administrator for the methods that LocalRootKey names, and a reader otherwise. Events and the
// audit log name it root:NODE.
func (s *Server) localRootCaller(ctx context.Context, address string) *caller {
	name := string(s.cfg.Self)
	if node := s.cfg.State.View().Node(s.cfg.Self); node != nil {
		name = node.Name
	}
	root := Principal{User: "root:" + name, External: &Roles{Cluster: cairn.UserReader}, FrontEnd: cairn.ViaGRPC, Address: address}
	if method, _ := grpc.Method(ctx); method == pb.UserService_CreateUser_FullMethodName || revealsClusterKeys(method) {
		root.External.Cluster, root.IsLocalRoot = cairn.UserAdmin, true
	}
	return root.toCaller()
}
