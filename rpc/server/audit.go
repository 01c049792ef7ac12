package server

import (
	"context"
	"errors"
	"strings"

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
		if _, forwarded := forwardedClaim(ctx); !forwarded || who.claim.node == "" {
			method, _ := grpc.Method(ctx)
			role := ""
			if user := s.cfg.State.View().User(who.claim.user); user != nil {
				role = string(user.Role)
			}
			s.tell(audit.Entry{User: who.claim.name(), Role: role, Address: who.address, Via: who.via, Call: callOf(method), Refused: true}, err)
		}
	}
	return known, err
}

// audited tells the audit log of requests that change something, with what became of them, and of others if they are refused. Dry runs change
// nothing.
func (s *Server) audited(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	answer, err := handler(ctx, req)
	mutation, who := mutationOf(req), callerOf(ctx)
	worth := methods[info.FullMethod].changes() && !mutation.GetDryRun() || refused(err)
	if message, ok := req.(proto.Message); ok && worth && who.user != nil && !who.forwarded {
		s.tell(audit.Entry{
			User: who.user.Name, Role: string(who.user.Role), Address: who.address, Via: who.via, Call: callOf(info.FullMethod),
			Resource: audit.ResourceOf(message.ProtoReflect()), Request: mutation.GetToken(), Refused: err != nil && !mayHaveChanged(err),
		}, err)
	}
	return answer, err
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
