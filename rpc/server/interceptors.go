package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	grpcprom "github.com/grpc-ecosystem/go-grpc-middleware/providers/prometheus"
	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors"
	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/auth"
	"github.com/grpc-ecosystem/go-grpc-middleware/v2/interceptors/recovery"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/internal/redact"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// Options returns the options for the gRPC server that is passed to Register.
func (s *Server) Options(creds credentials.TransportCredentials) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(creds),
		grpc.StaticStreamWindowSize(flowControlWindow), grpc.StaticConnWindowSize(flowControlWindow),
		grpc.NumStreamWorkers(streamWorkers),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 10 * time.Second}),
		grpc.ChainUnaryInterceptor(s.unaryChain...),
		grpc.ChainStreamInterceptor(s.streamChain...),
	}
}

// buildInterceptorChains sets up the interceptors for the gRPC port and for Invoke, outermost
// first. Error mapping wraps authentication and forwarding, because they also return errors.
func (s *Server) buildInterceptorChains() {
	metrics := grpcprom.NewServerMetrics(grpcprom.WithServerHandlingTimeHistogram(
		grpcprom.WithHistogramBuckets([]float64{0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30})))
	s.cfg.Registry.MustRegister(metrics)
	log := interceptors.CommonReportableFunc(s.newCallLog)
	onPanic := recovery.WithRecoveryHandlerContext(s.handlePanic)
	s.unaryChain = append(slices.Clone(s.cfg.Interceptors),
		metrics.UnaryServerInterceptor(),
		interceptors.UnaryServerInterceptor(log),
		unaryErrorToStatus,
		auth.UnaryServerInterceptor(s.authenticateAndAudit),
		s.auditUnary,
		s.attachNodeList,
		s.traceMutation,
		s.addDefaultDeadline,
		s.forwardToLeader,
		s.addRequestHash,
		s.retryWithCurrentRoles,
		recovery.UnaryServerInterceptor(onPanic),
	)
	s.streamChain = []grpc.StreamServerInterceptor{
		metrics.StreamServerInterceptor(),
		interceptors.StreamServerInterceptor(log),
		streamErrorToStatus,
		auth.StreamServerInterceptor(s.authenticateAndAudit),
		s.auditStream,
		recovery.StreamServerInterceptor(onPanic),
	}
}

// flowControlWindow is the HTTP/2 window size. It is fixed, because otherwise gRPC sends a ping
// after each request to estimate the best size.
const flowControlWindow = 1 << 20

// streamWorkers is the number of long-lived goroutines that handle calls. Their stacks have already
// grown, whereas a new goroutine copies its stack several times during a call. Further concurrent
// calls each get a new goroutine.
const streamWorkers = 128

func unaryErrorToStatus(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	return response, errs.ToStatus(err)
}

func streamErrorToStatus(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return errs.ToStatus(handler(srv, stream))
}

// traceMutation is the interceptor that traces mutating requests that have an idempotency token,
// except dry runs.
func (s *Server) traceMutation(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	mutation := mutationOf(req)
	if s.cfg.Trace == nil || mutation.GetToken() == "" || mutation.GetDryRun() {
		return handler(ctx, req)
	}
	ctx, end := s.cfg.Trace(ctx, mutation.GetToken(), strings.TrimPrefix(info.FullMethod, "/cairn.v1."), callerOf(ctx).forwarded)
	response, err := handler(ctx, req)
	end(redactError(err, req))
	return response, err
}

// redactError returns an error whose text does not quote the secrets of the request.
func redactError(err error, req any) error {
	message, ok := req.(proto.Message)
	if err == nil || !ok {
		return err
	}
	_, secrets := redact.Message(message)
	// One secret may contain another, so replace the longer one first.
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	text := err.Error()
	for _, secret := range secrets {
		text = strings.ReplaceAll(text, secret, "(secret)")
	}
	return errors.New(text)
}

// addDefaultDeadline is the interceptor that sets a deadline on requests without one, so that no
// handler waits forever.
func (s *Server) addDefaultDeadline(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if _, ok := ctx.Deadline(); ok {
		return handler(ctx, req)
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.request)
	defer cancel()
	return handler(ctx, req)
}

// handlePanic logs a handler's panic and fails only that request. Commands that the request has
// already committed remain in effect.
func (s *Server) handlePanic(ctx context.Context, p any) error {
	method, _ := grpc.Method(ctx)
	s.cfg.Logger.ErrorContext(ctx, "request panicked: please report this with the stack", "method", method, "panic", fmt.Sprint(p), "stack", string(debug.Stack()))
	return status.Errorf(codes.Internal, "%s: internal error; the log of node %s has the details", method, s.cfg.Self)
}

// newCallLog returns a reporter that logs the call if it fails or is slow.
func (s *Server) newCallLog(ctx context.Context, call interceptors.CallMeta) (interceptors.Reporter, context.Context) {
	return &callLog{server: s, ctx: ctx, call: call}, ctx
}

type callLog struct {
	interceptors.NoopReporter
	server *Server
	ctx    context.Context
	call   interceptors.CallMeta
}

// PostCall logs the finished call if it failed or was slow.
func (l *callLog) PostCall(err error, took time.Duration) {
	isWaiting := l.call.Method == "WaitTask" || l.call.Method == "ProbePorts"
	slow := l.call.Typ == interceptors.Unary && took >= l.server.timeouts.slowCall && !isWaiting
	if err == nil && !slow {
		return
	}
	// If the caller cannot be identified, the log line has an empty caller name.
	who, _ := l.server.unverifiedCaller(l.ctx)
	attrs := []slog.Attr{slog.String("method", l.call.FullMethod()), slog.String("caller", who.claim.String()), slog.Duration("took", took)}
	level, text := slog.LevelWarn, "call was slow"
	if err != nil {
		st := status.Convert(err)
		level, text = logLevelForFailure(st.Code()), "call failed"
		attrs = append(attrs, slog.String("code", st.Code().String()), slog.String("error", st.Message()))
	}
	l.server.cfg.Logger.LogAttrs(l.ctx, level, text, attrs...)
}

// logLevelForFailure returns the log level for a failed call: info for client errors, warning for
// temporary cluster failures, and error for internal failures.
func logLevelForFailure(code codes.Code) slog.Level {
	switch code {
	case codes.Canceled:
		return slog.LevelDebug
	case codes.Internal, codes.DataLoss:
		return slog.LevelError
	case codes.Unavailable, codes.DeadlineExceeded, codes.Unknown:
		return slog.LevelWarn
	}
	return slog.LevelInfo
}
