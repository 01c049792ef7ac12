// Package errs carries Cairn's errors over gRPC. One table maps each sentinel of package cairn to a
// status code and an ErrorInfo reason, and back. The package depends only on gRPC and the
// sentinels.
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

// Domain is the domain field of every gRPC ErrorInfo that Cairn creates.
const Domain = "cairn"

// ErrorInfo reasons for errors that wrap no sentinel.
const (
	reasonCanceled = "CANCELED"
	reasonInternal = "INTERNAL"
)

// causeKey is the ErrorInfo metadata key that holds an error's detailed cause (cairn.Cause). The
// other keys hold the cause's arguments.
const causeKey = "cause"

// statusTable maps each sentinel to its gRPC code and reason. Several sentinels share a code, and
// the reason distinguishes them.
var statusTable = []struct {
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

// transportErrors maps the code of a status without a Cairn reason to a sentinel. gRPC itself
// generates such statuses, on the client or the server.
var transportErrors = map[codes.Code]error{
	codes.Canceled:          context.Canceled,
	codes.DeadlineExceeded:  cairn.ErrTimeout,
	codes.Unavailable:       cairn.ErrUnavailable,
	codes.Unimplemented:     cairn.ErrNotSupported,
	codes.InvalidArgument:   cairn.ErrInvalid,
	codes.ResourceExhausted: cairn.ErrInvalid, // gRPC uses this code for a message over the size limit.
	codes.Unauthenticated:   cairn.ErrUnauthenticated,
	codes.PermissionDenied:  cairn.ErrDenied,
}

// ToStatus converts err to a gRPC status error with a one-line message and an ErrorInfo. A status
// that already has an ErrorInfo, such as the response to a forwarded request, is returned
// unchanged. An error that wraps no sentinel becomes codes.Internal.
func ToStatus(err error) error {
	if err == nil {
		return nil
	}
	st, isStatus := status.FromError(err)
	if isStatus && findErrorInfo(st) != nil {
		return st.Err()
	}
	if code, reason := codeAndReason(err); reason != reasonInternal || !isStatus {
		return withErrorInfo(status.New(code, toSingleLine(err.Error())), reason, err)
	}
	if st.Code() == codes.Unavailable {
		// The connection broke, so the outcome is unknown. Attach no ErrorInfo, because the client
		// would conclude from it that nothing changed.
		return st.Err()
	}
	_, reason := codeAndReason(transportErrors[st.Code()])
	return withErrorInfo(st, reason, err)
}

// codeAndReason returns the gRPC code and ErrorInfo reason for err.
func codeAndReason(err error) (codes.Code, string) {
	for _, row := range statusTable {
		if errors.Is(err, row.sentinel) {
			return row.code, row.reason
		}
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return codeAndReason(cairn.ErrTimeout)
	case errors.Is(err, context.Canceled):
		return codes.Canceled, reasonCanceled
	}
	return codes.Internal, reasonInternal
}

// withErrorInfo attaches an ErrorInfo to st. The error's detailed cause (cairn.Cause) goes into the
// ErrorInfo's metadata rather than its reason. Released clients accept only the reasons in
// statusTable.
func withErrorInfo(st *status.Status, reason string, err error) error {
	info := &errdetails.ErrorInfo{Domain: Domain, Reason: reason}
	if cause, args := cairn.CauseOf(err); cause != "" {
		info.Metadata = map[string]string{causeKey: string(cause)}
		maps.Copy(info.Metadata, args)
	}
	detailed, err := st.WithDetails(info)
	if err != nil {
		// The ErrorInfo could not be attached. The client then derives the error from the status
		// code alone.
		return st.Err()
	}
	return detailed.Err()
}

// FromStatus converts a gRPC status error back to an error with the same text, sentinel and cause.
// Other errors are returned unchanged. An unrecognized status wraps no sentinel, so callers do not
// retry it.
func FromStatus(err error) error {
	st, ok := status.FromError(err)
	if err == nil || !ok {
		return err
	}
	info, r := findErrorInfo(st), &remoteError{status: st, sentinel: transportErrors[st.Code()]}
	for _, row := range statusTable {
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

// FromCall is like FromStatus, but also considers whether the call reached a server and whether it
// is a mutation. If the connection broke after a mutation was sent, the result is
// cairn.ErrUnknownOutcome. If the call reached no server, nothing changed and the result is
// ErrNoServer, even after a timeout.
func FromCall(err error, reached, isMutation bool) error {
	st, ok := status.FromError(err)
	if err == nil || !ok || findErrorInfo(st) != nil {
		return FromStatus(err)
	}
	switch code := st.Code(); {
	case reached && isMutation && code == codes.Unavailable:
		return fmt.Errorf("%s: %w", toSingleLine(st.Message()), cairn.ErrUnknownOutcome)
	case !reached && (code == codes.DeadlineExceeded || code == codes.Unavailable):
		return fmt.Errorf("no server answers: %s: %w", trimDialError(toSingleLine(st.Message())), noServerError{cairn.ErrUnavailable})
	}
	return FromStatus(err)
}

// ErrNoServer marks a cairn.ErrUnavailable from a call that reached no server. Further queries to
// the same servers are pointless.
var ErrNoServer = errors.New("no server answers")

type noServerError struct{ error }

func (e noServerError) Unwrap() error { return e.error }

func (noServerError) Is(target error) bool { return target == ErrNoServer }

// trimDialError returns the network error in text without gRPC's wrapping.
func trimDialError(text string) string {
	if _, cause, ok := strings.Cut(text, "Error while dialing: "); ok {
		return strings.TrimSuffix(cause, `"`)
	}
	return text
}

// findErrorInfo returns the ErrorInfo of a status that Cairn created, or nil for any other status.
func findErrorInfo(st *status.Status) *errdetails.ErrorInfo {
	for _, detail := range st.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetDomain() == Domain {
			return info
		}
	}
	return nil
}

// remoteError is an error received over gRPC.
type remoteError struct {
	status   *status.Status
	sentinel error             // nil if the status matches no sentinel
	cause    *cairn.CauseError // nil if the error has none
}

// Error returns the server's message, with the sentinel's text appended if it is missing.
func (r *remoteError) Error() string {
	text := toSingleLine(r.status.Message())
	if r.sentinel != nil && !strings.Contains(text, r.sentinel.Error()) {
		return text + ": " + r.sentinel.Error()
	}
	return text
}

// Unwrap returns the sentinel.
func (r *remoteError) Unwrap() error { return r.sentinel }

// As exposes the cause to cairn.CauseOf.
func (r *remoteError) As(target any) bool { return r.cause != nil && errors.As(r.cause, target) }

// GRPCStatus returns the original status, so that a server can relay another server's error.
func (r *remoteError) GRPCStatus() *status.Status { return r.status }

// toSingleLine collapses whitespace and replaces invalid UTF-8, so that an error stays readable in
// logs and terminals.
func toSingleLine(text string) string {
	// The text may contain file names, which can be arbitrary bytes.
	return explainStreamReset(strings.ToValidUTF8(strings.Join(strings.Fields(text), " "), "?"))
}

// explainStreamReset replaces gRPC's words for a call that the server has reset. A server resets it
// with CANCEL when the deadline passes, and the client may notice that before its own timer fires.
func explainStreamReset(text string) string {
	const reset = "stream terminated by RST_STREAM with error code: "
	text = strings.ReplaceAll(text, reset+"CANCEL", "the node did not respond in time")
	return strings.ReplaceAll(text, reset, "the node ended the call with HTTP/2 error ")
}
