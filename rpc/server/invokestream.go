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

// InvokeStream is like Invoke for a streaming method. As with gRPC, the caller must cancel ctx or
// receive until an error; io.EOF marks the normal end.
func (s *Server) InvokeStream(ctx context.Context, p Principal, method string) (grpc.ClientStream, error) {
	e := s.endpoints[method]
	if e.stream == nil {
		return nil, toClientError(fmt.Errorf("method %s: is not a streaming method of the API: %w", quoteTruncated(method), cairn.ErrNotSupported))
	}
	callCtx, release, err := s.beginInProcessCall(ctx, p, method)
	if err != nil {
		return nil, toClientError(err)
	}
	callCtx, cancel := context.WithCancel(callCtx)
	inner := &handlerStream{
		ctx: callCtx, requests: make(chan proto.Message), responses: make(chan proto.Message), sendClosed: make(chan struct{}),
	}
	outer := &callerStream{ctx: ctx, inner: inner, desc: e.stream, limiter: s.cfg.Limiter, user: p.person(), done: make(chan struct{})}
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
		outer.err = toClientError(handler(e.service, inner))
	}()
	return outer, nil
}

// handlerStream is the server side of an in-process stream. Its channels are unbuffered, so the
// handler notices a slow caller.
type handlerStream struct {
	ctx                 context.Context // cancelled when the handler returns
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

// callerStream is the client side of an in-process stream.
type callerStream struct {
	ctx       context.Context
	inner     *handlerStream
	desc      *grpc.StreamDesc
	limiter   Limiter
	user      string
	closeOnce sync.Once
	done      chan struct{} // closed after the handler has returned and err is set
	err       error
}

func (c *callerStream) Context() context.Context   { return c.ctx }
func (*callerStream) Header() (metadata.MD, error) { return nil, nil }
func (*callerStream) Trailer() metadata.MD         { return nil }

func (c *callerStream) CloseSend() error {
	c.closeOnce.Do(func() { close(c.inner.sendClosed) })
	return nil
}

// SendMsg sends a request to the handler. If the call has ended, RecvMsg reports its error, as in
// gRPC.
func (c *callerStream) SendMsg(m any) error {
	request, _ := m.(proto.Message) // If the assertion fails, the handler's RecvMsg rejects the nil message.
	if err := c.limiter.AdmitRequest(c.ctx, c.user, request); err != nil {
		return toClientError(err)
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
		if !c.desc.ServerStreams { // If the method has a single response, deliver it only if the handler succeeds.
			if <-c.done; c.err != nil {
				return c.err
			}
		}
		return toClientError(copyMessage(m, response))
	case <-c.done:
		if c.err == nil {
			return io.EOF
		}
		return c.err
	case <-c.ctx.Done():
		return toClientError(c.ctx.Err())
	}
}
