package client

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn/rpc/errs"
	"github.com/cairn-storage/cairn/rpc/internal/nodelist"
)

// slowCall is how long a call waits for its response before each health check of its node.
const slowCall = time.Second

// clusterConn implements grpc.ClientConnInterface on the connections to a cluster's nodes.
type clusterConn struct {
	interceptor interceptor
	nodes       *nodeSet
	discovery   *discovery
	certificate []byte // PEM
}

// Invoke implements grpc.ClientConnInterface.
func (c *clusterConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	return explainExpiry(c.interceptor.interceptUnary(ctx, method, req, reply, c.attempt, opts...), c.certificate)
}

// attempt sends a request to one node.
func (c *clusterConn) attempt(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	n := c.nodes.pick(ctx)
	if c.discovery.isDue() {
		var trailer metadata.MD
		ctx, opts = metadata.AppendToOutgoingContext(ctx, nodelist.RequestKey, "true"), append(opts, grpc.Trailer(&trailer))
		defer func() { c.discovery.learn(trailer.Get(nodelist.ResponseKey)) }()
	}
	call, abandon := context.WithCancel(ctx)
	defer abandon()
	if c.nodes.hasChoice() {
		defer time.AfterFunc(slowCall, func() { c.abandonIfReplaceable(call, n, abandon) }).Stop()
	}
	err := n.conn.Invoke(call, method, req, reply, opts...)
	if status.Code(err) == codes.Canceled && call.Err() != nil && ctx.Err() == nil {
		return status.Errorf(codes.Unavailable, "node at %s: has stopped serving", n.address)
	}
	c.demoteAfter(n, err)
	return err
}

// abandonIfReplaceable watches the node of a slow call. A node that drops packets or has lost the
// majority would otherwise use up the call's whole deadline.
func (c *clusterConn) abandonIfReplaceable(call context.Context, n *node, abandon func()) {
	for !c.nodes.isReplaceable(call, n) {
		select {
		case <-time.After(slowCall):
		case <-call.Done():
			return
		}
	}
	abandon()
}

// demoteAfter sends the retry of a failed call to another node.
func (c *clusterConn) demoteAfter(n *node, err error) {
	switch {
	case !isRetryable(errs.FromStatus(err)):
	case n.conn.GetState() == connectivity.Ready:
		c.nodes.demote(n, responding)
	default:
		c.nodes.demote(n, unreachable)
	}
}

// NewStream implements grpc.ClientConnInterface.
func (c *clusterConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	n := c.nodes.pick(ctx)
	s, err := n.conn.NewStream(ctx, desc, method, opts...)
	if err != nil {
		c.demoteAfter(n, err)
		return nil, errs.FromStatus(err)
	}
	return &stream{s, c.interceptor, func(err error) { c.demoteAfter(n, err) }}, nil
}

// Close implements io.Closer.
func (c *clusterConn) Close() error {
	c.discovery.waitUntilStored()
	return c.nodes.close()
}
