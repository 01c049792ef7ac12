package cluster

import (
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Application errors travel inside response messages, together with their sentinel. Failures of the
// call itself use the few gRPC status codes that callers act on.

func errorToPB(err error) *peerv1.Failure {
	if err == nil {
		return nil
	}
	cause, args := cairn.CauseOf(err)
	f := &peerv1.Failure{Message: err.Error(), Cause: string(cause), Arguments: args}
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			f.Sentinel = sentinel.Error()
			break
		}
	}
	return f
}

// remoteError is an error received from another node, with that node's message.
type remoteError struct {
	message  string
	sentinel error
}

func (r *remoteError) Error() string { return r.message }
func (r *remoteError) Unwrap() error { return r.sentinel }

func errorFromPB(f *peerv1.Failure) error {
	if f == nil {
		return nil
	}
	err := &remoteError{message: f.GetMessage()}
	for _, sentinel := range cairn.Sentinels() {
		if sentinel.Error() == f.GetSentinel() {
			err.sentinel = sentinel
		}
	}
	if f.GetCause() == "" {
		return err
	}
	return &cairn.CauseError{Cause: cairn.Cause(f.GetCause()), Args: f.GetArguments(), Err: err}
}

var statusCodes = []struct {
	sentinel error
	code     codes.Code
}{
	{cairn.ErrNotFound, codes.NotFound}, {cairn.ErrDenied, codes.PermissionDenied}, {cairn.ErrUnauthenticated, codes.Unauthenticated},
	{cairn.ErrPrecondition, codes.FailedPrecondition}, {cairn.ErrInvalid, codes.InvalidArgument}, {cairn.ErrUnavailable, codes.Unavailable},
	{cairn.ErrUnknownOutcome, codes.Unknown}, {cairn.ErrTimeout, codes.DeadlineExceeded},
}

func errorToStatus(err error) error {
	for _, s := range statusCodes {
		if errors.Is(err, s.sentinel) {
			return status.Error(s.code, err.Error())
		}
	}
	return status.Error(codes.Internal, err.Error())
}

// errorFromStatus converts a gRPC status to an error that wraps the matching sentinel. Transport
// failures become cairn.ErrUnavailable.
func errorFromStatus(err error) error {
	if err == nil {
		return nil
	}
	s, _ := status.FromError(err)
	for _, known := range statusCodes {
		if s.Code() == known.code {
			return &remoteError{s.Message(), known.sentinel}
		}
	}
	return fmt.Errorf("%w: %w", err, cairn.ErrUnavailable)
}
