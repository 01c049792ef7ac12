package server

import (
	"context"
	"fmt"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
)

// InvokeStream is Invoke for a streaming method. As with gRPC, the caller must cancel ctx or
// receive until an error; io.EOF is the normal end.
func (s *Server) InvokeStream(ctx context.Context, p Principal, method string) (grpc.ClientStream, error) {
	e := s.endpoints[method]
	if e.stream == nil {
		return nil, clientError(fmt.Errorf("method %s: is not a streaming method of the API: %w", shown(method), cairn.ErrNotSupported))
	}
	within, release, err := s.enter(ctx, p, method)
	if err != nil {
		return nil, clientError(err)
	}
	within, cancel := context.WithCancel(within)
	inner := &handlerStream{
		ctx: within, requests: make(chan proto.Message), responses: make(chan proto.Message), sendClosed: make(chan struct{}),
	}
	outer := &callerStream{ctx: ctx, inner: inner, desc: e.stream, limiter: s.cfg.Limiter, user: p.User, done: make(chan struct{})}
	info := &grpc.StreamServerInfo{FullMethod: method, IsClientStream: e.stream.ClientStreams, IsServerStream: e.stream.ServerStreams}
	handler := e.stream.Handler
	for i := len(s.streamChain) - 1; i >= 0; i-- {
		next := handler
		handler = func(service any, stream grpc.ServerStream) error {
			return s.streamChain[i](service, stream, info, next)
		}
	}
	go func() {
		defer close(outer.done)
		defer release()
		defer cancel()
		outer.err = clientError(handler(e.service, inner))
	}()
	return outer, nil
}

// handlerStream is the handler's end of an invoked stream. The channels have no buffer, so a
// handler notices a slow caller.
type handlerStream struct {
	ctx                 context.Context // ends when the handler returns
	requests, responses chan proto.Message
	sendClosed          chan struct{}
}

func (h *handlerStream) Context() context.Context   { return h.ctx }
func (*handlerStream) SetHeader(metadata.MD) error  { return nil }
func (*handlerStream) SendHeader(metadata.MD) error { return nil }
func (*handlerStream) SetTrailer(metadata.MD)       {}

func (h *handlerStream) SendMsg(m any) error {
	select {
	case h.responses <- proto.Clone(m.(proto.Message)):
		return nil
	case <-h.ctx.Done():
		return h.ctx.Err()
	}
}

func (h *handlerStream) RecvMsg(m any) error {
	select {
	case request := <-h.requests:
		return copyMessage(m, request)
	case <-h.sendClosed:
		return io.EOF
	case <-h.ctx.Done():
		return h.ctx.Err()
	}
}

// callerStream is the caller's end of an invoked stream.
type callerStream struct {
	ctx       context.Context
	inner     *handlerStream
	desc      *grpc.StreamDesc
	limiter   Limiter
	user      string
	closeOnce sync.Once
	done      chan struct{} // the handler has returned err
	err       error
}

func (c *callerStream) Context() context.Context   { return c.ctx }
func (*callerStream) Header() (metadata.MD, error) { return nil, nil }
func (*callerStream) Trailer() metadata.MD         { return nil }

func (c *callerStream) CloseSend() error {
	c.closeOnce.Do(func() { close(c.inner.sendClosed) })
	return nil
}

// SendMsg leaves the error of a call that has ended to RecvMsg, as gRPC does.
func (c *callerStream) SendMsg(m any) error {
	request, _ := m.(proto.Message) // the handler's end rejects nil
	if err := c.limiter.AdmitRequest(c.ctx, c.user, request); err != nil {
		return clientError(err)
	}
	select {
	case c.inner.requests <- proto.Clone(request):
	case <-c.inner.ctx.Done():
		if c.desc.ClientStreams {
			return io.EOF
		}
	}
	if !c.desc.ClientStreams {
		return c.CloseSend()
	}
	return nil
}

func (c *callerStream) RecvMsg(m any) error {
	select {
	case response := <-c.inner.responses:
		if !c.desc.ServerStreams { // the only response counts if the handler succeeds
			if <-c.done; c.err != nil {
				return c.err
			}
		}
		return clientError(copyMessage(m, response))
	case <-c.done:
		if c.err == nil {
			return io.EOF
		}
		return c.err
	case <-c.ctx.Done():
		return clientError(c.ctx.Err())
	}
}
