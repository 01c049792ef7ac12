package server

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// checkWitnessLimits rejects the calls that a witness may neither make nor serve. It lists what is
// allowed, so that a new service gives a witness no data.
func (s *Server) checkWitnessLimits(ctx context.Context) error {
	method, _ := grpc.Method(ctx)
	who, _ := claimFromPeer(ctx) // Authentication reports a missing certificate, which Invoke does not need.
	switch {
	case !who.isWitness && !s.cfg.IsWitness, isHealthMethod(method), strings.HasPrefix(method, "/"+peerv1.PeerService_ServiceDesc.ServiceName+"/"):
		return nil
	case !who.isWitness && (method == peerv1.LockService_CheckUnlock_FullMethodName || method == peerv1.RestartService_ControlRestart_FullMethodName):
		return nil
	case !s.cfg.IsWitness:
		return fmt.Errorf("%s: is a witness, and may not call %s: %w", who, method, cairn.ErrDenied)
	case who.node != s.cfg.Self:
		return fmt.Errorf("node %s: is a witness, which serves no client; use a storage node: %w", nodeName(s.cfg.State.View(), s.cfg.Self), cairn.ErrUnavailable)
	}
	switch method {
	case pb.ClusterService_GetHealth_FullMethodName, pb.ClusterService_GetClusterStatus_FullMethodName,
		pb.NodeService_ListNodes_FullMethodName, pb.NodeService_GetNode_FullMethodName:
		return nil
	}
	return witnessError(nodeName(s.cfg.State.View(), s.cfg.Self), "shows only the status and the nodes; run this command on a storage node")
}

func witnessError(name, consequence string) error {
	return fmt.Errorf("node %s: is a witness, which %s: %w", name, consequence, cairn.ErrPrecondition)
}
