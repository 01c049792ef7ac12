package replication

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Source provides this node's snapshots to remote standbys, and reports the state of its own
// standbys.
type Source interface {
	// Offer returns the next snapshot that a standby needs, and a function that sends it. The
	// function is nil if there is nothing to send. When its context ends, the function returns
	// promptly and unpins the snapshot.
	Offer(ctx context.Context, request replica.PullRequest) (replica.Offer, replica.SendFunc, error)
	// SyncStates returns the replication progress of the given local standbys, or of all if ids is
	// nil.
	SyncStates(ctx context.Context, ids []cairn.ReplicaID) []replica.SyncState
	// Content returns the checksum and size of a snapshot of a local active replica.
	Content(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error)
}

// Viewer provides this node's copy of the replicated state, which may be stale.
type Viewer interface {
	View() *fsm.View
}

// ServerConfig configures a Server. Mirrors, MeasurePool, Rate, Compression and Stall are optional.
type ServerConfig struct {
	Self   cairn.NodeID
	Viewer Viewer
	Source Source
	Hints  *Hints
	// Driller runs failover tests (drills) on clones of this node's standbys.
	Driller Driller
	// Mirrors returns the state of the mirrors of a local primary, or nil for any other replica.
	Mirrors func(primary cairn.ReplicaID) []mirror.MirrorStatus
	// MeasurePool returns the space that a local pool has for synchronous volumes.
	MeasurePool func(context.Context, cairn.PoolID) (space.Free, error)
	// Caller returns the node that the call's client certificate identifies.
	Caller func(context.Context) (cairn.NodeID, error)
	// Rate limits the total rate of all outgoing streams, in bytes per second after compression. 0
	// means no limit.
	Rate int64
	// Compression applies to the streams that this node sends.
	Compression Compression
	// Stall is how long a receiver may read nothing before its stream is aborted. The default is 2
	// minutes. A stream pins its snapshot, so without this limit a standby with a hung disk could
	// fill this node's disk.
	Stall time.Duration
}

// Server implements peerv1.ReplicationServiceServer. It must be registered with a gRPC server
// created with ServerOption. Each stream uses one extra goroutine, which ends with the call.
type Server struct {
	peerv1.UnimplementedReplicationServiceServer
	config ServerConfig
	rate   *limiter
	// compressor is nil without compression.
	compressor *zstd.Encoder
	buffers    bufferPool
	ctx        context.Context
	cancel     context.CancelCauseFunc

	mu        sync.Mutex // prevents send loops from starting once Close has begun
	sendLoops sync.WaitGroup
}

// NewServer returns a server that is ready as soon as it is registered.
func NewServer(config ServerConfig) *Server {
	if config.Stall == 0 {
		config.Stall = 2 * time.Minute
	}
	s := &Server{config: config, rate: newLimiter(config.Rate)}
	if config.Compression == CompressZstd {
		s.compressor = newCompressor()
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	return s
}

// Close cancels all streams, which would otherwise block a graceful stop of the gRPC server. Later
// calls fail with cairn.ErrUnavailable.
func (s *Server) Close() {
	s.mu.Lock()
	s.cancel(fmt.Errorf("node %s: is being stopped: %w", s.config.Self, cairn.ErrUnavailable))
	s.mu.Unlock()
	s.sendLoops.Wait()
}

// startSendLoop runs loop in a goroutine that Close waits for. It fails if the server is closed.
func (s *Server) startSendLoop(loop func()) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	s.sendLoops.Go(loop)
	return nil
}

// contextEndingOnServerClose returns a context that ends when the call ends or the server closes.
func (s *Server) contextEndingOnServerClose(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.ctx, func() { cancel(context.Cause(s.ctx)) })
	return ctx, func(cause error) { stop(); cancel(cause) }
}

// Pull implements peerv1.ReplicationServiceServer.
func (s *Server) Pull(request *peerv1.PullRequest, stream grpc.ServerStreamingServer[peerv1.PullResponse]) error {
	ctx, cancel := s.contextEndingOnServerClose(stream.Context())
	defer cancel(nil)
	err := s.servePull(ctx, cancel, request, stream)
	if err != nil && ctx.Err() != nil {
		// The send failed because the call was cancelled, so report the cause of the cancellation.
		err = context.Cause(ctx)
	}
	return errs.ToStatus(err)
}

func (s *Server) servePull(ctx context.Context, cancel context.CancelCauseFunc, requestPB *peerv1.PullRequest, stream sender) error {
	request := pullRequestFromPB(requestPB)
	if err := s.authorizePull(ctx, request); err != nil {
		return err
	}
	offer, send, err := s.config.Source.Offer(ctx, request)
	switch {
	case err != nil:
		return err
	case send == nil && offer.Snapshot == "":
		return stream.SendMsg(offerToPB(offer))
	case send == nil || offer.Snapshot == "":
		return fmt.Errorf("share %s: offer of snapshot %q does not fit its stream", request.Share, offer.Snapshot)
	}
	message, compressor, xxh64 := offerToPB(offer), s.compressor, requestPB.GetXxh64()
	// Do not compress for older nodes, which cannot decompress.
	if !requestPB.GetZstd() {
		compressor = nil
	}
	message.GetOffer().Zstd, message.GetOffer().Xxh64 = compressor != nil, xxh64
	out := &streamWriter{
		ctx: ctx, offer: message, compressor: compressor, messages: make(chan any), done: make(chan struct{}),
		buffers: &s.buffers, rate: s.rate, stall: s.config.Stall, xxh64: xxh64, sum: newChecksum(xxh64),
	}
	if err := s.startSendLoop(func() { out.sendLoop(stream, cancel) }); err != nil {
		return err
	}
	// failpoint: sending
	if err := send(ctx, out); err != nil {
		return fmt.Errorf("snapshot %s: %w", offer.Snapshot, err)
	}
	// failpoint: sent
	return out.sendTrailerAndWait()
}

// authorizePull checks a pull request against the state. Only the node that hosts a standby may
// pull for it, and only from the node of the active replica. A replica that is created from a
// snapshot may pull only from a node that has the snapshot.
//
// If the two nodes see different states, the error is cairn.ErrStale, and nothing is transferred
// until the lagging node catches up.
func (s *Server) authorizePull(ctx context.Context, request replica.PullRequest) error {
	caller, err := s.config.Caller(ctx)
	if err != nil {
		return err
	}
	view := s.config.Viewer.View()
	standby, share := view.Replica(request.Standby), view.Share(request.Share)
	copied := replica.NeedsCopy(view, standby)
	if standby == nil || share == nil {
		return fmt.Errorf("share %s, standby %s: not in the state of node %s: %w", request.Share, request.Standby, s.config.Self, cairn.ErrStale)
	}
	active := view.Replica(share.Active)
	switch {
	case standby.Node != caller:
		return fmt.Errorf("replica %s: is not on node %s, which asks for it: %w", standby.ID, caller, cairn.ErrDenied)
	case standby.Share != share.ID:
		return fmt.Errorf("replica %s: is not of share %s: %w", standby.ID, share.ID, cairn.ErrInvalid)
	case copied && replica.FindCopySource(view, standby, s.config.Self) == nil:
		return fmt.Errorf("replica %s: the snapshot that it is made from is not on node %s: %w", standby.ID, s.config.Self, cairn.ErrStale)
	case copied && standby.Epoch != request.Epoch:
		return fmt.Errorf("replica %s: its epoch is %d on node %s, and %d in the request: %w", standby.ID, standby.Epoch, s.config.Self, request.Epoch, cairn.ErrStale)
	case copied:
		return nil
	case active == nil || active.Node != s.config.Self || active.ID == standby.ID:
		return fmt.Errorf("share %s: its active replica for standby %s is not on node %s: %w", share.ID, standby.ID, s.config.Self, cairn.ErrStale)
	case active.Epoch != request.Epoch:
		return fmt.Errorf("share %s: its epoch is %d on node %s, and %d in the request: %w", share.ID, active.Epoch, s.config.Self, request.Epoch, cairn.ErrStale)
	}
	return nil
}

// authenticateNode returns the calling node, or an error if it is not a member of the cluster.
func (s *Server) authenticateNode(ctx context.Context) (cairn.NodeID, error) {
	caller, err := s.config.Caller(ctx)
	if err != nil {
		return "", err
	}
	if s.config.Viewer.View().Node(caller) == nil {
		return "", fmt.Errorf("node %s: is not a node of the cluster as node %s knows it: %w", caller, s.config.Self, cairn.ErrDenied)
	}
	return caller, nil
}

// Watch streams hints, which tell the calling node that its standbys have new snapshots to pull.
// The first message is empty, and confirms that no later hint will be missed. It implements
// peerv1.ReplicationServiceServer.
func (s *Server) Watch(_ *peerv1.WatchRequest, stream grpc.ServerStreamingServer[peerv1.WatchResponse]) error {
	ctx, cancel := s.contextEndingOnServerClose(stream.Context())
	defer cancel(nil)
	node, err := s.authenticateNode(ctx)
	if err != nil {
		return errs.ToStatus(err)
	}
	watch := s.config.Hints.subscribe(node)
	defer s.config.Hints.unsubscribe(node, watch)
	if err := stream.Send(&peerv1.WatchResponse{}); err != nil {
		return err
	}
	for {
		select {
		case <-ctx.Done():
			return errs.ToStatus(context.Cause(ctx))
		case <-watch.replaced:
			return errs.ToStatus(fmt.Errorf("node %s: watches with a newer call: %w", node, cairn.ErrStale))
		case <-watch.signal:
		}
		for ids := range watch.takePendingHintBatches() {
			if err := stream.Send(&peerv1.WatchResponse{Standbys: ids}); err != nil {
				return err
			}
		}
	}
}

// GetSyncStates implements peerv1.ReplicationServiceServer.
func (s *Server) GetSyncStates(ctx context.Context, request *peerv1.GetSyncStatesRequest) (*peerv1.GetSyncStatesResponse, error) {
	if _, err := s.authenticateNode(ctx); err != nil {
		return nil, errs.ToStatus(err)
	}
	now := time.Now()
	response := &peerv1.GetSyncStatesResponse{}
	for _, state := range s.config.Source.SyncStates(ctx, stringsToIDs[cairn.ReplicaID](request.GetStandbys())) {
		response.States = append(response.States, syncStateToPB(state, now))
	}
	return response, nil
}
