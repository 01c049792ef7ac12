package admission

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/socket"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// gRPC buffers a request until it is complete, before any interceptor runs. The product of
	// userBytesPerSecond and receiveTimeout bounds how many bytes are buffered for one user.
	userBytesPerSecond = 16 << 20
	receiveTimeout     = 10 * time.Second
	maxRead            = 32 << 10

	maxCalls        = 8192
	maxCallsPerUser = 2048
	maxRequestBytes = 4 << 20 // gRPC's default limit for a message

	maxMetadataBytes = 16 << 10
	// maxStreams limits the concurrent streams of one connection. Clients queue further calls.
	maxStreams = 4096
)

// LimitAPIListener limits the connections of the gRPC port. Its server must be set up with
// WrapAPICredentials and APIServerOptions.
func LimitAPIListener(inner net.Listener) net.Listener {
	return drivers.LimitConnections(socket.Listener{Listener: inner}, drivers.ConnLimits{Idle: 1024, Active: maxCalls, PerClient: maxCallsPerUser})
}

// WrapAPICredentials wraps transport credentials so that the handshake tells users' connections
// from nodes' connections. Only the calls of users are limited.
func WrapAPICredentials(inner credentials.TransportCredentials) credentials.TransportCredentials {
	return &userCredentials{TransportCredentials: inner, users: make(map[string]*user)}
}

// APIServerOptions returns gRPC server options that enforce the limits on users' calls. The server
// must also use WrapAPICredentials. Pass these options before any other interceptors.
func APIServerOptions(inner encoding.CodecV2) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ForceServerCodecV2(newLimitingCodec(inner)),
		grpc.MaxHeaderListSize(maxMetadataBytes),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.InTapHandle(admitCall),
		grpc.ChainUnaryInterceptor(limitUnaryCall),
		grpc.ChainStreamInterceptor(limitStreamReceiveTime),
	}
}

type userCredentials struct {
	credentials.TransportCredentials
	mu    sync.Mutex
	users map[string]*user
}

// user holds the limits that all connections of one user share.
type user struct {
	name   string
	rate   *rate.Limiter
	unsent atomic.Int64
}

// ServerHandshake implements credentials.TransportCredentials.
func (c *userCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	secure, isTLS := conn.(*tls.Conn)
	if err != nil || !isTLS {
		return conn, info, err
	}
	// Exempt only nodes from the limits. A certificate that names neither a user nor a node is
	// rejected later.
	subject, err := identity.PeerOf(secure.ConnectionState())
	limited := unwrapLimitedConn(conn)
	if limited == nil || err == nil && subject.IsMember() {
		return conn, info, nil
	}
	name := subject.String()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users[name] == nil {
		c.users[name] = &user{name: name, rate: rate.NewLimiter(userBytesPerSecond, userBytesPerSecond)}
	}
	return &userConn{Conn: conn, limited: limited, user: c.users[name], unsent: unsentBudget{userTotal: &c.users[name].unsent}}, info, nil
}

type userConn struct {
	net.Conn
	limited *drivers.LimitedConn
	user    *user
	unsent  unsentBudget
}

// userAddress is a net.Addr that carries its connection. A handler needs it to find the connection,
// because gRPC exposes only the peer's address.
type userAddress struct {
	net.Addr
	conn *userConn
}

// RemoteAddr implements net.Conn.
func (c *userConn) RemoteAddr() net.Addr { return userAddress{c.Conn.RemoteAddr(), c} }

// Close implements net.Conn.
func (c *userConn) Close() error {
	c.unsent.close()
	return c.Conn.Close()
}

func (c *userConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), maxRead)])
	time.Sleep(c.user.rate.ReserveN(time.Now(), n).Delay())
	return n, err
}

// userCall is the context value of a user's call.
type userCall struct {
	conn  *userConn
	timer *time.Timer // cancels the call if receiving a request takes too long
}

type userCallKey struct{}

// admitCall applies the concurrency limit and starts the receive timer when a call's headers
// arrive. It must not block.
func admitCall(ctx context.Context, _ *tap.Info) (context.Context, error) {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return ctx, nil
	}
	address, ok := from.Addr.(userAddress)
	if !ok {
		return ctx, nil
	}
	release, err := address.conn.limited.Acquire(address.conn.user.name)
	if err != nil {
		return ctx, errs.ToStatus(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(receiveTimeout, cancel)
	context.AfterFunc(ctx, func() { timer.Stop(); release() })
	return context.WithValue(ctx, userCallKey{}, userCall{address.conn, timer}), nil
}

// limitUnaryCall is an interceptor that stops the receive timeout of a user's call. It also wraps
// the response, so that the codec counts it against the user's limit of unsent response bytes.
func limitUnaryCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	call, ok := ctx.Value(userCallKey{}).(userCall)
	if !ok {
		return handler(ctx, req)
	}
	call.timer.Stop()
	response, err := handler(ctx, req)
	if err != nil {
		return nil, err
	}
	return userResponse{response, call.conn}, nil
}

func limitStreamReceiveTime(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if call, ok := stream.Context().Value(userCallKey{}).(userCall); ok {
		stream = timedStream{stream, call.timer, call.conn.user}
	}
	return handler(srv, stream)
}

type timedStream struct {
	grpc.ServerStream
	timer *time.Timer
	user  *user
}

// RecvMsg implements grpc.ServerStream. The data of an import is no longer buffered once its handler
// has received it, so it does not count against the user's rate.
func (s timedStream) RecvMsg(m any) error {
	s.timer.Reset(receiveTimeout)
	defer s.timer.Stop()
	err := s.ServerStream.RecvMsg(m)
	if request, ok := m.(*pb.ImportFilesRequest); ok && err == nil {
		for _, part := range request.GetParts() {
			s.user.rate.ReserveN(time.Now(), -len(part.GetData()))
		}
	}
	return err
}
