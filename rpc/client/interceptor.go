package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// interceptor holds the gRPC client interceptors. They add the default project and idempotency
// token, retry calls and convert errors.
type interceptor struct {
	project string
}

// Bounds of the exponential backoff between attempts. Each delay is jittered to 50-100%, so that
// clients that failed together do not retry together.
const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = 2 * time.Second
)

// unavailableTimeout limits the retries of a request that certainly had no effect. It counts from
// the first failure. It is longer than an election, and short enough to report a lost quorum
// promptly.
const unavailableTimeout = 3 * time.Second

// retryDelay is the current delay of an exponential backoff. The zero value starts at
// minRetryDelay.
type retryDelay time.Duration

// sleep doubles the delay and waits before the next attempt. It returns false if ctx ends first.
func (p *retryDelay) sleep(ctx context.Context) bool { return p.sleepAtMost(ctx, maxRetryDelay) }

func (p *retryDelay) sleepAtMost(ctx context.Context, limit time.Duration) bool {
	if *p = min(2*(*p), retryDelay(maxRetryDelay)); *p == 0 {
		*p = retryDelay(minRetryDelay)
	}
	timer := time.NewTimer(min(limit, time.Duration(*p)/2+rand.N(time.Duration(*p)/2)))
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// isRetryable reports whether a request that failed with err may be sent again. For other errors, a
// retry would either fail the same way or have an unpredictable effect.
func isRetryable(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome)
}

// invoker makes one attempt of a call.
type invoker func(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error

func (c interceptor) interceptUnary(ctx context.Context, method string, req, reply any, invoke invoker, opts ...grpc.CallOption) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	message, isMutation := c.withDefaultTokenAndProject(req)
	var wait retryDelay
	var firstFailure time.Time // time of the first failure
	var last error
	for mayHaveApplied := false; ; {
		reached := &peer.Peer{}
		err := errs.FromCall(invoke(ctx, method, message, reply, append(opts, grpc.Peer(reached))...), reached.Addr != nil, isMutation)
		if err == nil || !isRetryable(err) {
			return errorAfterRetries(err, mayHaveApplied)
		}
		// If the deadline passed before the retry was sent, return the previous, more informative
		// error.
		if last != nil && ctx.Err() != nil && errors.Is(err, errs.ErrNoServer) {
			return errorAfterRetries(last, mayHaveApplied)
		}
		last, mayHaveApplied = err, mayHaveApplied || errors.Is(err, cairn.ErrUnknownOutcome)
		if firstFailure.IsZero() {
			firstFailure = time.Now()
		}
		limit := maxRetryDelay
		if !mayHaveApplied {
			limit = unavailableTimeout - time.Since(firstFailure)
		}
		if limit <= 0 || !wait.sleepAtMost(ctx, limit) {
			return errorAfterRetries(err, mayHaveApplied)
		}
	}
}

// errorAfterRetries returns the final error of a retried call. If an earlier attempt may have been
// applied, ErrUnavailable becomes ErrUnknownOutcome. A rejection by the cluster is returned
// unchanged: it holds for all attempts, because they share one idempotency token.
func errorAfterRetries(err error, mayHaveApplied bool) error {
	if mayHaveApplied && errors.Is(err, cairn.ErrUnavailable) {
		return fmt.Errorf("%v; an earlier attempt may have been carried out: %w", err, cairn.ErrUnknownOutcome)
	}
	return err
}

// withDefaultTokenAndProject fills in a request's defaults. A mutation without an idempotency token
// gets one. A request without a project gets the configured project. The caller's message is not
// modified.
func (c interceptor) withDefaultTokenAndProject(req any) (filled any, isMutation bool) {
	original, ok := req.(proto.Message)
	if !ok {
		return req, false
	}
	fields := original.ProtoReflect().Descriptor().Fields()
	mutation := fields.ByName("mutation")
	if mutation == nil && (c.project == "" || !hasField(fields, "project") && !hasField(fields, "target")) {
		return req, false
	}
	message := proto.Clone(original).ProtoReflect()
	if mutation != nil {
		// Use a time-ordered UUID as the idempotency token. The cluster's token table then adds at
		// one end and expires at the other.
		setIfEmpty(message.Mutable(mutation).Message(), "token", uuid.Must(uuid.NewV7()).String())
	}
	c.setDefaultProject(message)
	return message.Interface(), mutation != nil
}

// setDefaultProject sets the configured project, unless the request identifies its resource by ID:
// that resource may be in any project.
func (c interceptor) setDefaultProject(message protoreflect.Message) {
	fields := message.Descriptor().Fields()
	if id := fields.ByName("id"); c.project == "" || id != nil && message.Get(id).String() != "" {
		return
	}
	switch request := message.Interface().(type) {
	case *pb.UpdateProjectRequest, *pb.DeleteProjectRequest:
		return // A forgotten name must not disable or delete the configured project.
	case *pb.SetLimitsRequest:
		if request.GetDefaults() {
			return
		}
	}
	setIfEmpty(message, "project", c.project)
	// In access rule requests, the target field is a message with its own project. In schedule
	// requests, it is a string.
	if target := fields.ByName("target"); target != nil && target.Message() != nil && message.Has(target) {
		setIfEmpty(message.Mutable(target).Message(), "project", c.project)
	}
}

func hasField(fields protoreflect.FieldDescriptors, name protoreflect.Name) bool {
	return fields.ByName(name) != nil
}

func setIfEmpty(message protoreflect.Message, name protoreflect.Name, value string) {
	field := message.Descriptor().Fields().ByName(name)
	if field != nil && field.Kind() == protoreflect.StringKind && message.Get(field).String() == "" {
		message.Set(field, protoreflect.ValueOfString(value))
	}
}

// stream wraps a gRPC stream to apply request defaults and convert errors to Cairn's sentinels.
type stream struct {
	grpc.ClientStream
	interceptor interceptor
	onError     func(error) // receives the error that ends the stream
}

// SendMsg implements grpc.ClientStream.
func (s *stream) SendMsg(m any) error {
	filled, _ := s.interceptor.withDefaultTokenAndProject(m)
	return errs.FromStatus(s.ClientStream.SendMsg(filled))
}

// RecvMsg implements grpc.ClientStream. It returns io.EOF at the end of the stream.
func (s *stream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err != nil {
		s.onError(err)
	}
	return errs.FromStatus(err)
}
