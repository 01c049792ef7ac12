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
	"github.com/cairn-storage/cairn/internal/redact"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// authenticateAndAudit authenticates a call and writes rejections to the audit log. It skips
// forwarded calls, because the forwarding node audits them.
func (s *Server) authenticateAndAudit(ctx context.Context) (context.Context, error) {
	authenticated, err := s.authenticateCall(ctx)
	if isAuthError(err) {
		// If the caller cannot be identified, the audit entry has an empty name.
		who, _ := s.unverifiedCaller(ctx)
		if who.claim.node == "" || forwardedCaller(ctx) == nil {
			method, _ := grpc.Method(ctx)
			role := ""
			if user := s.cfg.State.View().User(who.claim.user); user != nil {
				role = string(user.Role)
			}
			s.writeAuditEntry(audit.Entry{User: who.claim.auditName(), Role: role, Token: string(who.claim.token), Address: who.address, Via: who.via, Call: shortMethodName(method), Refused: true}, err)
		}
	}
	return authenticated, err
}

// auditUnary is the interceptor that audits all changes with their outcome, and other calls if they
// are denied.
func (s *Server) auditUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	s.auditCall(callerOf(ctx), info.FullMethod, req, err)
	return response, err
}

// auditStream is like auditUnary for streams. The audit entry describes the stream's first request.
func (s *Server) auditStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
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

// auditCall writes the audit entry for a change, a copy of files or a denied call. It omits dry
// runs, which change nothing, and forwarded calls, which the forwarding node records.
func (s *Server) auditCall(who *caller, method string, req any, err error) {
	mutation := mutationOf(req)
	isChange, isCopy := methods[method].isChange() && !mutation.GetDryRun(), methods[method].copiesFiles()
	if !isChange && !isCopy && !isAuthError(err) || who.user == nil || who.forwarded {
		return
	}
	e := audit.Entry{
		User: who.claim.person(), Role: string(who.rights.highestRole()), Token: string(who.claim.token), Address: who.address, Via: who.via, Call: shortMethodName(method),
		Request: mutation.GetToken(), Refused: err != nil && !isOutcomeUncertain(err),
	}
	if isCopy {
		// A failed copy may have delivered data, so the limit on rejections must not drop it.
		e.Refused = false
	}
	if message, ok := req.(proto.Message); ok {
		redacted, _ := redact.Message(message)
		e.Resource = audit.ResourceOf(redacted.ProtoReflect())
	}
	for field, value := range e.Resource {
		// Keep API token secrets out of the audit log. A user may have pasted one in place of a
		// name.
		if isBearerSecret(value) || strings.HasPrefix(value, sessionPrefix) {
			e.Resource[field] = "(secret)"
		}
	}
	s.writeAuditEntry(e, err)
}

func (s *Server) writeAuditEntry(e audit.Entry, err error) {
	e.Outcome = audit.OK
	if err != nil {
		e.Outcome = status.Code(errs.ToStatus(err)).String()
	}
	s.cfg.Audit(e)
}

func isAuthError(err error) bool {
	return errors.Is(err, cairn.ErrUnauthenticated) || errors.Is(err, cairn.ErrDenied)
}

func isOutcomeUncertain(err error) bool {
	return errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
}

// auditName returns the caller's name for the audit log: the user name, or "node/ID" for a node.
func (c claim) auditName() string {
	if c.node != "" {
		return c.String()
	}
	return c.person()
}

func shortMethodName(method string) string { return method[strings.LastIndex(method, "/")+1:] }
