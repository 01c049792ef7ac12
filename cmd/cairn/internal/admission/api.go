package admission

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/rpc/errs"
)

const (
	// gRPC buffers a request until it is complete, before any interceptor runs. The product of
	// these two values bounds what one user can have buffered.
	userBytesPerSecond = 16 << 20
	receiveTimeout     = 10 * time.Second
	maxRead            = 32 << 10

	maxMetadataBytes = 16 << 10
	// maxStreams is per connection. Clients queue further calls.
	maxStreams = 4096
)

// APIPort limits the connections of the cluster port. Its gRPC server must be set up with
// APICredentials and APIOptions.
func APIPort(inner net.Listener) net.Listener {
	return drivers.LimitConnections(inner, drivers.ConnLimits{Idle: 1024, Active: 8192, PerClient: 2048})
}

// APICredentials marks the connections of users, whose calls are limited. Those of nodes are not.
func APICredentials(inner credentials.TransportCredentials) credentials.TransportCredentials {
	return &userCredentials{TransportCredentials: inner, rates: make(map[string]*rate.Limiter)}
}

// APIOptions limits the calls on connections that APICredentials has marked.
func APIOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.MaxHeaderListSize(maxMetadataBytes),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.InTapHandle(admitCall),
		grpc.ChainUnaryInterceptor(unaryReceived),
		grpc.ChainStreamInterceptor(timeStreamReceives),
	}
}

type userCredentials struct {
	credentials.TransportCredentials
	mu    sync.Mutex
	rates map[string]*rate.Limiter // by user
}

// ServerHandshake implements credentials.TransportCredentials.
func (c *userCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	secure, isTLS := conn.(*tls.Conn)
	if err != nil || !isTLS {
		return conn, info, err
	}
	// A certificate that names neither a user nor a node is limited too, and rejected later.
	subject, err := identity.PeerOf(secure.ConnectionState())
	limited := limitedConn(conn)
	if limited == nil || err == nil && subject.Kind == identity.SubjectNode {
		return conn, info, nil
	}
	user := subject.String()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rates[user] == nil {
		c.rates[user] = rate.NewLimiter(userBytesPerSecond, userBytesPerSecond)
	}
	return &userConn{Conn: conn, rate: c.rates[user], address: &userAddress{conn.RemoteAddr(), limited, user}}, info, nil
}

type userConn struct {
	net.Conn
	rate    *rate.Limiter
	address *userAddress
}

// userAddress lets a call find its connection: gRPC exposes only the address.
type userAddress struct {
	net.Addr
	conn *drivers.LimitedConn
	user string
}

// RemoteAddr implements net.Conn.
func (c *userConn) RemoteAddr() net.Addr { return c.address }

func (c *userConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), maxRead)])
	time.Sleep(c.rate.ReserveN(time.Now(), n).Delay())
	return n, err
}

// receiveTimerKey is the context key of a *time.Timer that cancels the call.
type receiveTimerKey struct{}

// admitCall runs when the headers of a call have arrived. It must not block.
func admitCall(ctx context.Context, _ *tap.Info) (context.Context, error) {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return ctx, nil
	}
	address, ok := from.Addr.(*userAddress)
	if !ok {
		return ctx, nil
	}
	release, err := address.conn.Acquire(address.user)
	if err != nil {
		return ctx, errs.ToStatus(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(receiveTimeout, cancel)
	context.AfterFunc(ctx, func() { timer.Stop(); release() })
	return context.WithValue(ctx, receiveTimerKey{}, timer), nil
}

func unaryReceived(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if timer, ok := ctx.Value(receiveTimerKey{}).(*time.Timer); ok {
		timer.Stop()
	}
	return handler(ctx, req)
}

func timeStreamReceives(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if timer, ok := stream.Context().Value(receiveTimerKey{}).(*time.Timer); ok {
		stream = timedStream{stream, timer}
	}
	return handler(srv, stream)
}

type timedStream struct {
	grpc.ServerStream
	timer *time.Timer
}

// RecvMsg implements grpc.ServerStream.
func (s timedStream) RecvMsg(m any) error {
	s.timer.Reset(receiveTimeout)
	defer s.timer.Stop()
	return s.ServerStream.RecvMsg(m)
}
