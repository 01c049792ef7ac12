package server

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// forward hands a request that belongs on the leader to the leader, as it is and once: a leader that is none any more
// refuses it, so requests cannot go round in circles.
func (s *Server) forward(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !methods[info.FullMethod].runsOnLeader() || s.cfg.Leadership.IsLeader() || readsStale(req) {
		return s.handleHere(ctx, req, info, handler)
	}
	return s.sendToLeader(ctx, req, info)
}

// sendToLeader calls the leader in the caller's name, with additional metadata as keys and values.
func (s *Server) sendToLeader(ctx context.Context, req any, info *grpc.UnaryServerInfo, extra ...string) (any, error) {
	caller := callerOf(ctx)
	if caller.forwarded {
		return nil, fmt.Errorf("node %s: is no longer the leader; try again: %w", s.cfg.Self, cairn.ErrUnavailable)
	}
	leader, address, err := s.cfg.Leadership.AwaitLeader(ctx)
	if err != nil {
		return nil, fmt.Errorf("nothing can be changed now: %w", undecided(err))
	}
	if leader == s.cfg.Self {
		return nil, fmt.Errorf("node %s: has just become the leader; try again: %w", s.cfg.Self, cairn.ErrUnavailable)
	}
	if node := s.cfg.State.View().Node(leader); node != nil && node.CommandVersion < fsm.PrincipalVersion && !caller.claim.isCertificate() {
		return nil, fmt.Errorf("leader %s: is too old for calls through %s; upgrade it: %w", node.Name, caller.via, cairn.ErrUpgrade)
	}
	answer, err := answerOf(info.FullMethod)
	if err != nil {
		return nil, err
	}
	conn, err := s.cfg.Leadership.Conn(ctx, leader)
	if err != nil {
		return nil, fmt.Errorf("leader at %s: cannot be reached: %w", address, err)
	}
	md, err := caller.forwardedMetadata()
	if err != nil {
		return nil, err
	}
	out := metadata.NewOutgoingContext(ctx, md)
	reached := &peer.Peer{}
	err = conn.Invoke(metadata.AppendToOutgoingContext(out, extra...), info.FullMethod, req, answer, grpc.Peer(reached))
	if status.Code(err) == codes.Canceled && ctx.Err() == nil {
		// Nobody has given up: this node has closed the connection, since the leader was removed, perhaps by this very request.
		err = status.Error(codes.Unavailable, status.Convert(err).Message())
	}
	if err := errs.FromCall(err, reached.Addr != nil, methods[info.FullMethod].changes()); err != nil {
		return nil, err
	}
	return answer, nil
}

// answerOf makes an empty response of the method.
func answerOf(method string) (proto.Message, error) {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		return nil, fmt.Errorf("method %s: %w", method, err)
	}
	described, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, fmt.Errorf("method %s: is a %T", method, found)
	}
	kind, err := protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	if err != nil {
		return nil, fmt.Errorf("method %s: %w", method, err)
	}
	return kind.New().Interface(), nil
}

// mutationOf returns what a request that changes something says about that; nil of any other. It is never nil for a request
// that has the field.
func mutationOf(req any) *pb.Mutation {
	m, ok := req.(interface{ GetMutation() *pb.Mutation })
	if !ok {
		return nil
	}
	if mutation := m.GetMutation(); mutation != nil {
		return mutation
	}
	return &pb.Mutation{}
}

// readsStale reports whether a request is content with this node's own copy.
func readsStale(req any) bool {
	r, ok := req.(interface{ GetRead() *pb.Read })
	return ok && r.GetRead().GetStale()
}
