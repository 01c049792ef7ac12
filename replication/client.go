package replication

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Dial returns a connection to a node. The implementation owns the connection, so callers must not
// close it.
type Dial func(ctx context.Context, node cairn.NodeID) (*grpc.ClientConn, error)

// Client pulls snapshots for this node's standbys. It implements replica.Puller.
type Client struct {
	conn         Dial
	stall        time.Duration
	decompressor *zstd.Decoder
}

// NewClient returns a client that aborts a stream or call after it has made no progress for stall.
// 0 means 30 seconds.
func NewClient(conn Dial, stall time.Duration) *Client {
	if stall == 0 {
		stall = 30 * time.Second
	}
	return &Client{conn: conn, stall: stall, decompressor: newDecompressor()}
}

// Pull implements replica.Puller.
//
// Errors before the offer come from the active replica's node. For example, cairn.ErrStale means
// that the node is not active or has another epoch, and cairn.ErrNotFound that the source cannot
// send from the base snapshot.
//
// Errors after the offer describe only the stream, because the sender's failure must not be
// attributed to the standby: cairn.ErrUnavailable if the stream was interrupted, ErrTimeout if it
// stalled, and ErrCorrupt if it is damaged. A stream error replaces the error of receive, since it
// is the cause.
//
// receive may decline the stream by returning nil without reading. If it reads at all, it must read
// to the end: success before the trailer is verified becomes cairn.ErrCorrupt. A Read that is in
// progress when receive returns is cancelled.
func (c *Client) Pull(ctx context.Context, node cairn.NodeID, request replica.PullRequest, receive func(replica.Offer, io.Reader) error) (replica.Offer, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return replica.Offer{}, err
	}
	callCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	message := pullRequestToPB(request)
	message.Zstd, message.Xxh64 = true, true
	in := &streamReader{ctx: callCtx, cancel: cancel, stall: c.stall, decompressor: c.decompressor}
	offer, err := in.startPullAndReadHeader(func() (receiver, error) {
		return peerv1.NewReplicationServiceClient(conn).Pull(callCtx, message, grpc.ForceCodecV2(newCodec()))
	})
	if err != nil {
		return replica.Offer{}, fmt.Errorf("pull: %w", err) // The caller knows the node's name.
	}
	if offer.Snapshot == "" {
		return offer, nil
	}
	return offer, in.deliverToConsumer(offer, receive)
}

// SyncStates queries a node for the replication progress of the given standbys, or of all its
// standbys if the list is nil.
func (c *Client) SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]replica.SyncState, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.stall)
	defer cancel()
	// The node reports ages instead of timestamps. Subtract them from the send time, so that a
	// standby's lag is never underestimated.
	sentAt := time.Now()
	response, err := peerv1.NewReplicationServiceClient(conn).GetSyncStates(ctx, &peerv1.GetSyncStatesRequest{Standbys: idsToStrings(standbys)})
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", node, convertRPCError(ctx, err))
	}
	var states []replica.SyncState
	for _, state := range response.GetStates() {
		states = append(states, syncStateFromPB(state, sentAt))
	}
	return states, nil
}

// convertRPCError converts the error of a gRPC call. It returns the context's cause if ctx has
// ended. A cancellation by the remote side becomes cairn.ErrUnavailable, so that it is not mistaken
// for a local one.
func convertRPCError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if status.Code(err) == codes.Canceled {
		return fmt.Errorf("call: cancelled by the remote node: %w", cairn.ErrUnavailable)
	}
	return errs.FromStatus(err)
}
