package server

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// Limiter limits the resources that one user can consume through Invoke and InvokeStream. The gRPC
// port applies the same limits to its connections.
type Limiter interface {
	// AcquireCallSlot reserves one of the user's concurrent calls until release is called.
	AcquireCallSlot(user string) (release func(), err error)
	// AdmitRequest rejects a message that is too large, and blocks while the user exceeds the rate
	// limit.
	AdmitRequest(ctx context.Context, user string, request proto.Message) error
}

type unlimited struct{}

func (unlimited) AcquireCallSlot(string) (func(), error)                    { return func() {}, nil }
func (unlimited) AdmitRequest(context.Context, string, proto.Message) error { return nil }

// endpoint is the generated handler of one method. Either unary or stream is set.
type endpoint struct {
	service any
	unary   *grpc.MethodDesc
	stream  *grpc.StreamDesc
}

// endpoints maps full gRPC method names to their handlers.
type endpoints map[string]endpoint

// RegisterService implements grpc.ServiceRegistrar.
func (e endpoints) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		e["/"+desc.ServiceName+"/"+m.MethodName] = endpoint{service: service, unary: &m}
	}
	for _, m := range desc.Streams {
		e["/"+desc.ServiceName+"/"+m.StreamName] = endpoint{service: service, stream: &m}
	}
}

// Invoke calls a method, such as pb.ShareService_CreateShare_FullMethodName, on behalf of a
// principal. The call passes through the same interceptors as a call on the gRPC port. The request
// is not modified, and the caller owns the response. Errors wrap a sentinel of package cairn and
// have a gRPC status.
func (s *Server) Invoke(ctx context.Context, p Principal, method string, request proto.Message) (proto.Message, error) {
	response, err := s.invoke(ctx, p, method, request)
	if err != nil {
		return nil, toClientError(err)
	}
	return proto.Clone(response), nil // The response may share maps with the replicated state.
}

func (s *Server) invoke(ctx context.Context, p Principal, method string, request proto.Message) (proto.Message, error) {
	e := s.endpoints[method]
	if e.unary == nil {
		return nil, fmt.Errorf("method %s: is not a unary method of the API: %w", quoteTruncated(method), cairn.ErrNotSupported)
	}
	ctx, release, err := s.beginInProcessCall(ctx, p, method)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := s.cfg.Limiter.AdmitRequest(ctx, p.person(), request); err != nil {
		return nil, err
	}
	response, err := e.unary.Handler(e.service, ctx, func(into any) error { return copyMessage(into, request) }, s.interceptUnary)
	if err != nil {
		return nil, err
	}
	return response.(proto.Message), nil
}

// beginInProcessCall applies the user's limits to an in-process call and returns its context. It
// drops the caller's gRPC metadata, because the front end may itself be a gRPC server.
func (s *Server) beginInProcessCall(ctx context.Context, p Principal, method string) (_ context.Context, release func(), err error) {
	if err := p.validate(); err != nil {
		return nil, nil, err
	}
	if release, err = s.cfg.Limiter.AcquireCallSlot(p.person()); err != nil {
		return nil, nil, err
	}
	if name, ok := ctx.Value(cachedImageKey{}).(string); ok {
		p.CachedImage = name
	}
	ctx = metadata.NewOutgoingContext(metadata.NewIncomingContext(ctx, nil), nil)
	ctx = grpc.NewContextWithServerTransportStream(ctx, localTransport(method))
	return context.WithValue(ctx, principalKey{}, p), release, nil
}

// interceptUnary runs the unary interceptor chain around handler, as the gRPC server would.
func (s *Server) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	for i := len(s.unaryChain) - 1; i >= 0; i-- {
		next := handler
		handler = func(ctx context.Context, req any) (any, error) { return s.unaryChain[i](ctx, req, info, next) }
	}
	return handler(ctx, req)
}

// toClientError converts err to the error that a client of the gRPC port would receive.
func toClientError(err error) error { return errs.FromStatus(errs.ToStatus(err)) }

// copyMessage replaces the contents of a message with a deep copy of another one.
func copyMessage(into, from any) error {
	to, isMessage := into.(proto.Message)
	source, hasSource := from.(proto.Message)
	if !isMessage || !hasSource || to.ProtoReflect().Descriptor() != source.ProtoReflect().Descriptor() {
		return fmt.Errorf("message: is a %T, want a %T: %w", from, into, cairn.ErrInvalid)
	}
	proto.Reset(to)
	proto.Merge(to, source)
	return nil
}

// localTransport provides the method name to grpc.Method for in-process calls. It discards headers
// and trailers, which the API does not use.
type localTransport string

func (t localTransport) Method() string             { return string(t) }
func (localTransport) SetHeader(metadata.MD) error  { return nil }
func (localTransport) SendHeader(metadata.MD) error { return nil }
func (localTransport) SetTrailer(metadata.MD) error { return nil }

// Conn returns an in-process connection for generated clients, as in
// pb.NewShareServiceClient(s.Conn(p)). Its calls go through Invoke and InvokeStream on behalf of
// the principal. It ignores call options and need not be closed.
func (s *Server) Conn(p Principal) grpc.ClientConnInterface { return localConn{s, p} }

type localConn struct {
	server    *Server
	principal Principal
}

// Invoke implements grpc.ClientConnInterface.
func (c localConn) Invoke(ctx context.Context, method string, request, reply any, _ ...grpc.CallOption) error {
	message, _ := request.(proto.Message) // If the assertion fails, copyMessage rejects the nil message.
	response, err := c.server.invoke(ctx, c.principal, method, message)
	if err == nil {
		err = copyMessage(reply, response)
	}
	return toClientError(err)
}

// NewStream implements grpc.ClientConnInterface.
func (c localConn) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.server.InvokeStream(ctx, c.principal, method)
}
