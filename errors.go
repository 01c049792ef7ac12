package cairn

import "errors"

// Sentinel errors. Every error that reaches a user wraps exactly one sentinel. Package rpc/errs
// converts sentinels to and from gRPC codes. The state machine stores some error texts in rows, so
// these texts must not change.
var (
	// ErrInvalid means that the request is malformed and can never succeed.
	ErrInvalid = errors.New("invalid")
	// ErrNotFound means that the named object definitely does not exist. It is never used for a
	// lookup that failed.
	ErrNotFound = errors.New("not found")
	// ErrExists means that an object with the same name or ID exists with a different
	// specification.
	ErrExists = errors.New("already exists")
	// ErrBusy means that another task holds the share's lock. The error message names that task.
	ErrBusy = errors.New("busy")
	// ErrPrecondition means that the object's current state does not allow the operation.
	ErrPrecondition = errors.New("precondition not met")
	// ErrInUse means that snapshots, clones, open files or replicas still depend on the object.
	ErrInUse = errors.New("in use")
	// ErrQuota means that the operation would exceed the project's quota.
	ErrQuota = errors.New("quota exceeded")
	// ErrCapacity means that no pool has the requested capacity or capability.
	ErrCapacity = errors.New("no capacity")
	// ErrNoSpace means that the storage is full (ENOSPC, EDQUOT, or the share's size limit).
	ErrNoSpace = errors.New("no space left")
	// ErrDataLoss means that the operation would destroy data that is in use.
	ErrDataLoss = errors.New("would lose data")
	// ErrStale means that the request carries an older epoch or generation than the object, so the
	// sender has been superseded.
	ErrStale = errors.New("stale")
	// ErrNotSupported means that the driver, pool or share type lacks the required capability.
	ErrNotSupported = errors.New("not supported")
	// ErrDenied means that the caller is authenticated but not authorized for the operation.
	ErrDenied = errors.New("permission denied")
	// ErrUnauthenticated means that the caller could not be authenticated.
	ErrUnauthenticated = errors.New("unauthenticated")
	// ErrUnavailable means that the cluster cannot process the request now: there is no leader or
	// no quorum, or a node is unreachable. Nothing was changed.
	ErrUnavailable = errors.New("unavailable")
	// ErrUnknownOutcome means that the request may or may not have been committed. Retry with the
	// same idempotency token.
	ErrUnknownOutcome = errors.New("outcome unknown")
	// ErrTimeout means that a deadline expired. A driver call that timed out may still have taken
	// effect, so inspect the storage before retrying.
	ErrTimeout = errors.New("timed out")
	// ErrUpgrade means that at least one node runs a version that does not support the command.
	ErrUpgrade = errors.New("upgrade pending")
	// ErrCorrupt means that stored data failed its integrity check. Cairn never repairs corruption
	// silently.
	ErrCorrupt = errors.New("corrupt")
)

// Sentinels returns all sentinel errors, so that tables which map them can be checked for
// completeness.
func Sentinels() []error {
	return []error{
		ErrInvalid, ErrNotFound, ErrExists, ErrBusy, ErrPrecondition, ErrInUse, ErrQuota, ErrCapacity, ErrNoSpace,
		ErrDataLoss, ErrStale, ErrNotSupported, ErrDenied, ErrUnauthenticated, ErrUnavailable, ErrUnknownOutcome,
		ErrTimeout, ErrUpgrade, ErrCorrupt,
	}
}
