package server

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// localRootKey is the gRPC metadata key that AsLocalRoot sets.
const localRootKey = "cairn-local-root"

// AsLocalRoot returns a context in which a caller with a node's certificate may call CreateUser on
// that node. This grants nothing new: a user who can read the node's key can also read the CA's.
func AsLocalRoot(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, localRootKey, "true")
}

func isLocalRootCall(ctx context.Context) bool {
	method, _ := grpc.Method(ctx)
	return method == pb.UserService_CreateUser_FullMethodName && len(metadata.ValueFromIncomingContext(ctx, localRootKey)) > 0
}

// localRootCaller returns an administrator who is not a stored user, since all of those may be lost.
// Events and the audit log name it root:NODE.
func (s *Server) localRootCaller(address string) *caller {
	name := string(s.cfg.Self)
	if node := s.cfg.State.View().Node(s.cfg.Self); node != nil {
		name = node.Name
	}
	return Principal{User: "root:" + name, External: &Roles{Cluster: cairn.UserAdmin}, IsLocalRoot: true, FrontEnd: cairn.ViaGRPC, Address: address}.toCaller()
}
