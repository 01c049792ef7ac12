package barrier

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Server lets this node participate in barriers that other nodes coordinate. It implements
// peerv1.BarrierServiceServer.
type Server struct {
	peerv1.UnimplementedBarrierServiceServer
	Storage Storage
	// Admit rejects callers that are not nodes of the cluster.
	Admit func(ctx context.Context) error
	// Patience is the timeout scale factor, as in Coordinator.
	Patience int
}

// TakePart implements peerv1.BarrierServiceServer. It runs the steps that the coordinator sends. If
// the coordinator dies, the stream closes, which resumes writes and releases the locks.
func (s *Server) TakePart(stream grpc.BidiStreamingServer[peerv1.TakePartRequest, peerv1.TakePartResponse]) error {
	if err := s.Admit(stream.Context()); err != nil {
		return errs.ToStatus(err)
	}
	p := newLocalParticipant(stream.Context(), s.Storage, s.Patience)
	for {
		request, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		held, err := p.runRequestedBarrierStep(request)
		if err != nil {
			return errs.ToStatus(err)
		}
		if err := stream.Send(&peerv1.TakePartResponse{HeldNanos: int64(held)}); err != nil {
			return err
		}
	}
}

func (p *localParticipant) runRequestedBarrierStep(request *peerv1.TakePartRequest) (held time.Duration, err error) {
	switch request.GetStep() {
	case peerv1.BarrierStep_BARRIER_STEP_ENTER:
		var cuts []drivers.SnapshotRequest
		for _, c := range request.GetCuts() {
			cuts = append(cuts, drivers.SnapshotRequest{Replica: cairn.ReplicaID(c.GetReplica()), Epoch: c.GetEpoch(), Snapshot: cairn.SnapshotID(c.GetSnapshot())})
		}
		return 0, p.lockReplicas(cuts)
	case peerv1.BarrierStep_BARRIER_STEP_HOLD:
		return 0, p.quiesceWrites(time.Duration(request.GetMostNanos()), request.GetAlone())
	case peerv1.BarrierStep_BARRIER_STEP_CUT:
		return 0, p.takeSnapshots()
	case peerv1.BarrierStep_BARRIER_STEP_RELEASE:
		return p.resumeWrites()
	}
	return 0, errStepOrder
}

// remoteParticipant runs the steps of a barrier on another node, over a gRPC stream.
type remoteParticipant struct {
	ctx    context.Context // Context of the entire barrier.
	node   cairn.NodeID
	conn   func(context.Context, cairn.NodeID) (*grpc.ClientConn, error)
	stream grpc.BidiStreamingClient[peerv1.TakePartRequest, peerv1.TakePartResponse]
}

func (r *remoteParticipant) lockReplicas(cuts []drivers.SnapshotRequest) error {
	conn, err := r.conn(r.ctx, r.node)
	if err != nil {
		return err
	}
	if r.stream, err = peerv1.NewBarrierServiceClient(conn).TakePart(r.ctx); err != nil {
		return errs.FromStatus(err)
	}
	request := &peerv1.TakePartRequest{Step: peerv1.BarrierStep_BARRIER_STEP_ENTER}
	for _, c := range cuts {
		request.Cuts = append(request.Cuts, &peerv1.BarrierCut{Replica: string(c.Replica), Epoch: c.Epoch, Snapshot: string(c.Snapshot)})
	}
	_, err = r.requestBarrierStep(request)
	return err
}

func (r *remoteParticipant) quiesceWrites(limit time.Duration, alone bool) error {
	_, err := r.requestBarrierStep(&peerv1.TakePartRequest{Step: peerv1.BarrierStep_BARRIER_STEP_HOLD, MostNanos: int64(limit), Alone: alone})
	return err
}

func (r *remoteParticipant) takeSnapshots() error {
	_, err := r.requestBarrierStep(&peerv1.TakePartRequest{Step: peerv1.BarrierStep_BARRIER_STEP_CUT})
	return err
}

func (r *remoteParticipant) resumeWrites() (time.Duration, error) {
	return r.requestBarrierStep(&peerv1.TakePartRequest{Step: peerv1.BarrierStep_BARRIER_STEP_RELEASE})
}

func (r *remoteParticipant) requestBarrierStep(request *peerv1.TakePartRequest) (time.Duration, error) {
	// If Send returns io.EOF, Recv returns the actual error.
	if err := r.stream.Send(request); err != nil && !errors.Is(err, io.EOF) {
		return 0, errs.FromStatus(err)
	}
	response, err := r.stream.Recv()
	switch {
	case errors.Is(err, io.EOF):
		return 0, errStepOrder
	case err != nil:
		return 0, errs.FromStatus(err)
	}
	return time.Duration(response.GetHeldNanos()), nil
}
