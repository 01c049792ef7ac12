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

// forwardToLeader is the interceptor that forwards a leader-only request, unchanged, to the leader.
// A request is forwarded at most once: a deposed leader rejects it, so requests cannot loop.
func (s *Server) forwardToLeader(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if err := s.checkUnplacedCanChange(ctx, req); err != nil {
		return nil, err
	}
	if !methods[info.FullMethod].runsOnLeader() || s.cfg.Leadership.IsLeader() || allowsStaleRead(req) {
		return s.handleLocallyOrForwardRead(ctx, req, info, handler)
	}
	return s.sendToLeader(ctx, req, info)
}

// sendToLeader calls the leader on the caller's behalf. extra holds additional metadata as
// key-value pairs.
func (s *Server) sendToLeader(ctx context.Context, req any, info *grpc.UnaryServerInfo, extra ...string) (any, error) {
	caller := callerOf(ctx)
	if caller.forwarded {
		return nil, fmt.Errorf("node %s: is no longer the leader; try again: %w", s.cfg.Self, cairn.ErrUnavailable)
	}
	leader, address, err := s.cfg.Leadership.AwaitLeader(ctx)
	if err != nil {
		return nil, fmt.Errorf("the cluster cannot accept changes now: %w", wrapDeadlineAsTimeout(err))
	}
	if v := s.cfg.State.View(); v.Cluster() != nil && checkNodeMembership(v, s.cfg.Self) != nil {
		// The leader would reject it as unauthenticated, and the client would not try another node.
		return nil, fmt.Errorf("node %s: is not a member of the cluster; try another node: %w", s.cfg.Self, cairn.ErrUnavailable)
	}
	if leader == s.cfg.Self {
		return nil, fmt.Errorf("node %s: has just become the leader; try again: %w", s.cfg.Self, cairn.ErrUnavailable)
	}
	if node := s.cfg.State.View().Node(leader); node != nil && node.CommandVersion < fsm.PrincipalVersion && !caller.claim.isUnrestrictedCert() {
		return nil, fmt.Errorf("leader %s: is too old for calls through %s; upgrade it: %w", node.Name, caller.via, cairn.ErrUpgrade)
	}
	// An older leader would ignore the network, and serve the share at the nodes' addresses.
	if node := s.cfg.State.View().Node(leader); node != nil && node.CommandVersion < fsm.ShareNetworksVersion && namesShareNetwork(req) {
		return nil, fmt.Errorf("leader %s: is too old for share networks; upgrade it: %w", node.Name, cairn.ErrUpgrade)
	}
	if node := s.cfg.State.View().Node(leader); node != nil && node.CommandVersion < requiredLeaderVersion(req) {
		return nil, fmt.Errorf("leader %s: is too old for this request; finish the upgrade: %w", node.Name, cairn.ErrUpgrade)
	}
	response, err := newResponse(info.FullMethod)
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
	err = conn.Invoke(metadata.AppendToOutgoingContext(out, extra...), info.FullMethod, req, response, grpc.Peer(reached))
	if status.Code(err) == codes.Canceled && ctx.Err() == nil {
		// Report Unavailable instead of Canceled, because the caller did not cancel. This node
		// closed the connection when the leader was removed from the cluster, possibly by this very
		// request.
		err = status.Error(codes.Unavailable, status.Convert(err).Message())
	}
	if err := errs.FromCall(err, reached.Addr != nil, methods[info.FullMethod].isChange()); err != nil {
		return nil, err
	}
	return response, nil
}

// requiredLeaderVersion returns the command version below which a leader would ignore a field of
// the request, and report success.
func requiredLeaderVersion(req any) uint32 {
	var isSet bool
	var version uint32
	switch r := req.(type) {
	case *pb.UpdateShareRequest:
		isSet, version = r.ReadOnly != nil || r.GetAcceptData(), fsm.VolumeUseVersion
		if r.GetDurability() != "" || r.WarnAtPercent != nil {
			isSet, version = true, fsm.ShareSettingsVersion
		}
	case *pb.PutDocumentRequest:
		isSet, version = r.GetDocument() != nil && r.GetDocument().ReservedFor != nil, fsm.VolumeUseVersion
	case *pb.CreateShareRequest:
		isSet, version = r.GetReimage(), fsm.CloudTasksVersion
	case interface{ GetNotify() []string }:
		isSet, version = len(r.GetNotify()) > 0, fsm.CloudTasksVersion
	case interface{ GetUnplaced() bool }:
		isSet, version = r.GetUnplaced(), fsm.UnplacedVersion
	}
	if !isSet {
		return 0
	}
	return version
}

// newResponse returns an empty response message for the method.
func newResponse(method string) (proto.Message, error) {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		return nil, fmt.Errorf("method %s: %w", method, err)
	}
	described, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, fmt.Errorf("method %s: is a %T", method, found)
	}
	messageType, err := protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	if err != nil {
		return nil, fmt.Errorf("method %s: %w", method, err)
	}
	return messageType.New().Interface(), nil
}

// mutationOf returns the Mutation of a request, or nil if the request type has no such field. If
// the field exists but is unset, it returns an empty Mutation.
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

// allowsStaleRead reports whether a request accepts the node's local, possibly stale state.
func allowsStaleRead(req any) bool {
	r, ok := req.(interface{ GetRead() *pb.Read })
	return ok && r.GetRead().GetStale()
}
