// Package errs carries Cairn's errors over gRPC: one table turns each sentinel of package cairn into a status code with an
// ErrorInfo reason, and back into the same sentinel. It knows gRPC and the sentinels, and nothing of what failed.
package errs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
)

// Domain is the ErrorInfo domain of Cairn's reasons.
const Domain = "cairn"

// The reasons of errors without a sentinel.
const (
	canceled = "CANCELED"
	internal = "INTERNAL"
)

// causeKey is the key of a cairn.Cause in the metadata of an ErrorInfo. The other keys are its arguments.
const causeKey = "cause"

// table is the one place that says how a sentinel travels. Several sentinels share a code; the reason tells them apart.
var table = []struct {
	sentinel error
	code     codes.Code
	reason   string
}{
	{cairn.ErrInvalid, codes.InvalidArgument, "INVALID"},
	{cairn.ErrNotFound, codes.NotFound, "NOT_FOUND"},
	{cairn.ErrExists, codes.AlreadyExists, "EXISTS"},
	{cairn.ErrBusy, codes.Aborted, "BUSY"},
	{cairn.ErrPrecondition, codes.FailedPrecondition, "PRECONDITION"},
	{cairn.ErrInUse, codes.FailedPrecondition, "IN_USE"},
	{cairn.ErrQuota, codes.ResourceExhausted, "QUOTA"},
	{cairn.ErrCapacity, codes.ResourceExhausted, "CAPACITY"},
	{cairn.ErrNoSpace, codes.ResourceExhausted, "NO_SPACE"},
	{cairn.ErrDataLoss, codes.FailedPrecondition, "DATA_LOSS"},
	{cairn.ErrStale, codes.OutOfRange, "STALE"},
	{cairn.ErrNotSupported, codes.Unimplemented, "NOT_SUPPORTED"},
	{cairn.ErrDenied, codes.PermissionDenied, "DENIED"},
	{cairn.ErrUnauthenticated, codes.Unauthenticated, "UNAUTHENTICATED"},
	{cairn.ErrUnavailable, codes.Unavailable, "UNAVAILABLE"},
	{cairn.ErrUnknownOutcome, codes.Unknown, "UNKNOWN_OUTCOME"},
	{cairn.ErrTimeout, codes.DeadlineExceeded, "TIMEOUT"},
	{cairn.ErrUpgrade, codes.FailedPrecondition, "UPGRADE"},
	{cairn.ErrCorrupt, codes.DataLoss, "CORRUPT"},
}

// foreign says what a status without a reason of ours means: it was made by gRPC itself, on either side.
var foreign = map[codes.Code]error{
	codes.Canceled:          context.Canceled,
	codes.DeadlineExceeded:  cairn.ErrTimeout,
	codes.Unavailable:       cairn.ErrUnavailable,
	codes.Unimplemented:     cairn.ErrNotSupported,
	codes.InvalidArgument:   cairn.ErrInvalid,
	codes.ResourceExhausted: cairn.ErrInvalid, // a message that is larger than the limit
	codes.Unauthenticated:   cairn.ErrUnauthenticated,
	codes.PermissionDenied:  cairn.ErrDenied,
}

// ToStatus returns the error as a gRPC status error with one line of text and an ErrorInfo. A status that has one, such as the
// answer to a forwarded request, stays as it is; an error that wraps no sentinel becomes codes.Internal.
func ToStatus(err error) error {
	if err == nil {
		return nil
	}
	st, isStatus := status.FromError(err)
	if isStatus && infoOf(st) != nil {
		return st.Err()
	}
	if code, reason := classify(err); reason != internal || !isStatus {
		return withInfo(status.New(code, oneLine(err.Error())), reason, err)
	}
	if st.Code() == codes.Unavailable {
		return st.Err() // a broken connection: a reason would promise that nothing was changed
	}
	_, reason := classify(foreign[st.Code()])
	return withInfo(st, reason, err)
}

// classify returns the code and the reason of an error.
func classify(err error) (codes.Code, string) {
	for _, row := range table {
		if errors.Is(err, row.sentinel) {
			return row.code, row.reason
		}
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return classify(cairn.ErrTimeout)
	case errors.Is(err, context.Canceled):
		return codes.Canceled, canceled
	}
	return codes.Internal, internal
}

// withInfo puts the cause into the metadata: released clients accept only the reasons of the table.
func withInfo(st *status.Status, reason string, err error) error {
	info := &errdetails.ErrorInfo{Domain: Domain, Reason: reason}
	if cause, args := cairn.CauseOf(err); cause != "" {
		info.Metadata = map[string]string{causeKey: string(cause)}
		maps.Copy(info.Metadata, args)
	}
	detailed, err := st.WithDetails(info)
	if err != nil {
		return st.Err() // the code alone still tells most of it
	}
	return detailed.Err()
}

// FromStatus turns the error of a call into one with the same text, sentinel and cause. An error that is no status
// is returned as it is; a status that says nothing known wraps no sentinel, so nobody retries it.
func FromStatus(err error) error {
	st, ok := status.FromError(err)
	if err == nil || !ok {
		return err
	}
	info, r := infoOf(st), &remote{status: st, sentinel: foreign[st.Code()]}
	for _, row := range table {
		if row.reason == info.GetReason() {
			r.sentinel = row.sentinel
		}
	}
	if args := info.GetMetadata(); args[causeKey] != "" {
		r.cause = &cairn.CauseError{Cause: cairn.Cause(args[causeKey]), Args: args, Err: errors.New(st.Message())}
		delete(args, causeKey)
	}
	return r
}

// FromCall is FromStatus for a call of which it is known whether it reached a server, and whether it changes something. A
// connection that broke after a change was sent leaves the outcome open, where FromStatus would say that nothing was changed;
// a deadline that passed before any server was reached is no server's fault, and nothing was changed.
func FromCall(err error, reached, changes bool) error {
	st, ok := status.FromError(err)
	if err == nil || !ok || infoOf(st) != nil {
		return FromStatus(err)
	}
	switch code := st.Code(); {
	case reached && changes && code == codes.Unavailable:
		return fmt.Errorf("%s: %w", oneLine(st.Message()), cairn.ErrUnknownOutcome)
	case !reached && (code == codes.DeadlineExceeded || code == codes.Unavailable):
		return fmt.Errorf("no server answers: %s: %w", dialing(oneLine(st.Message())), noServer{cairn.ErrUnavailable})
	}
	return FromStatus(err)
}

// ErrNoServer is cairn.ErrUnavailable of a call that reached no server at all, so that asking the same ones again tells nothing.
var ErrNoServer = errors.New("no server answers")

type noServer struct{ error }

func (e noServer) Unwrap() error { return e.error }

func (noServer) Is(target error) bool { return target == ErrNoServer }

// dialing is what the network said, without what gRPC wraps around it.
func dialing(text string) string {
	if _, said, ok := strings.Cut(text, "Error while dialing: "); ok {
		return strings.TrimSuffix(said, `"`)
	}
	return text
}

// infoOf returns the ErrorInfo of a status that Cairn created, and nil for any other.
func infoOf(st *status.Status) *errdetails.ErrorInfo {
	for _, detail := range st.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetDomain() == Domain {
			return info
		}
	}
	return nil
}

// remote is an error that came over the wire.
type remote struct {
	status   *status.Status
	sentinel error             // nil if unknown
	cause    *cairn.CauseError // nil if the error has none
}

// Error is the text that the server wrote.
func (r *remote) Error() string {
	text := oneLine(r.status.Message())
	if r.sentinel != nil && !strings.Contains(text, r.sentinel.Error()) {
		return text + ": " + r.sentinel.Error()
	}
	return text
}

// Unwrap is the sentinel.
func (r *remote) Unwrap() error { return r.sentinel }

// As returns the cause to cairn.CauseOf.
func (r *remote) As(target any) bool { return r.cause != nil && errors.As(r.cause, target) }

// GRPCStatus lets a server hand on an answer that it got from another one.
func (r *remote) GRPCStatus() *status.Status { return r.status }

// oneLine keeps an error readable in a log and on a terminal, whatever a library put into it.
func oneLine(text string) string {
	return strings.ToValidUTF8(strings.Join(strings.Fields(text), " "), "?") // it may name files, which can be called anything
}
