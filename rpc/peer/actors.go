package peer

import (
	"context"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// explainTimeout bounds the question to another node: `cairn why` has to answer when that node is in trouble.
const explainTimeout = 2 * time.Second

// Actors answers other nodes that ask what an actor of this one is doing.
type Actors struct {
	peerv1.UnimplementedActorServiceServer
	Runtime *actors.Runtime
}

// GetActorStatus implements peerv1.ActorServiceServer. Times are told as durations: clocks differ between nodes.
func (s *Actors) GetActorStatus(_ context.Context, request *peerv1.GetActorStatusRequest) (*peerv1.GetActorStatusResponse, error) {
	status, ok := s.Runtime.Status(actors.Key{Kind: cairn.KindReplica, ID: request.GetReplica()})
	if !ok {
		return &peerv1.GetActorStatusResponse{}, nil
	}
	answer := &peerv1.GetActorStatusResponse{
		Queued: status.Queued, Step: status.Step, Attempts: int64(status.Attempts),
		LastError: strings.ToValidUTF8(status.LastError, "?"), // it may name files, which can be called anything
	}
	if !status.Since.IsZero() {
		answer.RunningMs = max(time.Since(status.Since).Milliseconds(), 1)
	}
	if !status.Next.IsZero() {
		answer.NextAttemptMs = max(time.Until(status.Next).Milliseconds(), 1)
	}
	return answer, nil
}

// Explain returns a function that asks the node that hosts a replica what its actor is doing.
func (s *Actors) Explain(peers Dialer, self cairn.NodeID) func(context.Context, cairn.NodeID, cairn.ReplicaID) (server.ActorStatus, error) {
	return func(ctx context.Context, node cairn.NodeID, replica cairn.ReplicaID) (server.ActorStatus, error) {
		ctx, cancel := context.WithTimeout(ctx, explainTimeout)
		defer cancel()
		request := &peerv1.GetActorStatusRequest{Replica: string(replica)}
		if node == self {
			answer, err := s.GetActorStatus(ctx, request)
			return fromPeer(answer), err
		}
		conn, err := peers.Conn(ctx, node)
		if err != nil {
			return server.ActorStatus{}, err
		}
		answer, err := peerv1.NewActorServiceClient(conn).GetActorStatus(ctx, request)
		return fromPeer(answer), errs.FromCall(err, false, false)
	}
}

func fromPeer(answer *peerv1.GetActorStatusResponse) server.ActorStatus {
	status := server.ActorStatus{
		Queued: answer.GetQueued(), Step: answer.GetStep(), Attempts: int(answer.GetAttempts()), LastError: answer.GetLastError(),
	}
	now := time.Now()
	if ms := answer.GetRunningMs(); ms > 0 {
		status.Since = now.Add(-time.Duration(ms) * time.Millisecond)
	}
	if ms := answer.GetNextAttemptMs(); ms > 0 {
		status.Next = now.Add(time.Duration(ms) * time.Millisecond)
	}
	return status
}
