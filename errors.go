package cairn

import (
	"errors"
	"regexp"
	"slices"
	"strings"
)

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

// TrimSentinels prepares the text of an error for a person. It removes the text of each sentinel that
// follows a complete explanation, and retains one that is itself the cause, as in "type a: not found".
func TrimSentinels(message string) string {
	var out strings.Builder
	from := 0
	for _, at := range sentinelPattern.FindAllStringIndex(message, -1) {
		rest := message[at[1]:]
		if rest != "" && rest[0] != ';' && rest[0] != ')' && !strings.HasPrefix(rest, ": ") {
			continue // The words start a longer phrase.
		}
		out.WriteString(message[from:at[0]])
		if !isStraySentinel(out.String(), message[at[0]+len(": "):at[1]]) {
			out.WriteString(message[at[0]:at[1]])
		}
		from = at[1]
	}
	return out.String() + message[from:]
}

var (
	sentinelPattern = func() *regexp.Regexp {
		var texts []string
		for _, err := range Sentinels() {
			texts = append(texts, err.Error())
		}
		return regexp.MustCompile(": (" + strings.Join(texts, "|") + ")")
	}()
	quotedPattern = regexp.MustCompile(`"(\\.|[^"\\])*"`)
	// verbPattern omits "cannot", because the sentinel in "cannot open a: not found" is the reason.
	verbPattern = regexp.MustCompile(`^exists$|(^| )(is|are|was|were|has|have|does|did|must|needs?|want|would|exists|belongs|overlaps|depends|waits|keeps) `)
)

// isStraySentinel reports whether a sentinel's text adds nothing to the message before it.
func isStraySentinel(before, sentinel string) bool {
	parts := strings.Split(quotedPattern.ReplaceAllString(before, "name"), ": ")
	last := parts[len(parts)-1]
	isOneOf := func(all ...error) bool {
		return slices.ContainsFunc(all, func(err error) bool { return err.Error() == sentinel })
	}
	// Advice may end in a command, as in "; see: cairn status".
	followsAdvice := strings.Contains(last, "; ") || len(parts) > 1 && strings.Contains(parts[len(parts)-2], "; ") && strings.HasPrefix(last, "cairn ")
	switch {
	case isOneOf(ErrUnknownOutcome): // Only these words say that the request may have succeeded.
		return false
	case followsAdvice, last == sentinel, isOneOf(ErrInvalid):
		return true
	case isOneOf(ErrDenied, ErrTimeout, ErrNoSpace, ErrQuota, ErrCorrupt, ErrUpgrade): // They name a cause.
		return false
	case verbPattern.MatchString(last):
		return true
	case isOneOf(ErrPrecondition, ErrUnavailable, ErrStale, ErrUnauthenticated):
		return len(parts) > 1 || len(strings.Fields(last)) > 3
	}
	return !isOneOf(ErrNotFound, ErrExists) && len(parts) > 1 && len(strings.Fields(last)) > 3 && !strings.HasPrefix(last, "cannot ")
}
