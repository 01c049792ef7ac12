package server

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// admit is identify, and tells the audit log of those who are refused. What another node hands on was told there.
func (s *Server) admit(ctx context.Context) (context.Context, error) {
	known, err := s.identify(ctx)
	if refused(err) {
		who, _ := s.callerIn(ctx) // nobody if the certificate names nobody
		if who.claim.node == "" || forwardedCaller(ctx) == nil {
			method, _ := grpc.Method(ctx)
			role := ""
			if user := s.cfg.State.View().User(who.claim.user); user != nil {
				role = string(user.Role)
			}
			s.tell(audit.Entry{User: who.claim.name(), Role: role, Token: string(who.claim.token), Address: who.address, Via: who.via, Call: callOf(method), Refused: true}, err)
		}
	}
	return known, err
}

// audited records changes with their outcome, and other calls if they are denied.
func (s *Server) audited(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	answer, err := handler(ctx, req)
	s.auditCall(callerOf(ctx), info.FullMethod, req, err)
	return answer, err
}

// auditedStream is audited for a stream, whose first message describes the call.
func (s *Server) auditedStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if isPeerMethod(info.FullMethod) {
		return handler(service, stream)
	}
	recording := &recordingStream{ServerStream: stream}
	err := handler(service, recording)
	s.auditCall(callerOf(stream.Context()), info.FullMethod, recording.first.Load(), err)
	return err
}

// recordingStream retains a copy of the first request.
type recordingStream struct {
	grpc.ServerStream
	first atomic.Value
}

// RecvMsg implements grpc.ServerStream.
func (r *recordingStream) RecvMsg(m any) error {
	err := r.ServerStream.RecvMsg(m)
	if message, ok := m.(proto.Message); ok && err == nil && r.first.Load() == nil {
		r.first.Store(proto.Clone(message))
	}
	return err
}

// auditCall omits dry runs, which change nothing, and forwarded calls, which the first node records.
func (s *Server) auditCall(who *caller, method string, req any, err error) {
	mutation := mutationOf(req)
	if isChange := methods[method].changes() && !mutation.GetDryRun(); !isChange && !refused(err) || who.user == nil || who.forwarded {
		return
	}
	e := audit.Entry{
		User: who.user.Name, Role: string(who.rights.highest()), Token: string(who.claim.token), Address: who.address, Via: who.via, Call: callOf(method),
		Request: mutation.GetToken(), Refused: err != nil && !mayHaveChanged(err),
	}
	if message, ok := req.(proto.Message); ok {
		e.Resource = audit.ResourceOf(message.ProtoReflect())
	}
	for field, value := range e.Resource {
		if isBearer(value) { // pasted in place of a name
			e.Resource[field] = "(secret)"
		}
	}
	s.tell(e, err)
}

func (s *Server) tell(e audit.Entry, err error) {
	e.Outcome = audit.OK
	if err != nil {
		e.Outcome = status.Code(errs.ToStatus(err)).String()
	}
	s.cfg.Audit(e)
}

func refused(err error) bool {
	return errors.Is(err, cairn.ErrUnauthenticated) || errors.Is(err, cairn.ErrDenied)
}

func mayHaveChanged(err error) bool {
	return errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// name is that of a user as it is, and node/ID of a node.
func (c claim) name() string {
	if c.node != "" {
		return c.String()
	}
	return c.user
}

func callOf(method string) string { return method[strings.LastIndex(method, "/")+1:] }
