package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The exit codes that scripts can rely on.
const (
	exitOK           = 0
	exitOther        = 1
	exitUsage        = 2
	exitNotFound     = 3
	exitConflict     = 4
	exitPrecondition = 5
	exitTimeout      = 6
	exitUnavailable  = 7
	exitInterrupted  = 130 // 128 + SIGINT, by shell convention
)

// errorClasses maps each sentinel error to an exit code and default advice. The first matching
// entry applies. ErrUnknownOutcome maps to exitTimeout rather than exitUnavailable, because the
// latter tells scripts that nothing changed.
var errorClasses = []struct {
	err    error
	code   int
	advice string
}{
	{cairn.ErrInvalid, exitUsage, ""},
	{cairn.ErrNotFound, exitNotFound, "check the name and the project"},
	{cairn.ErrExists, exitConflict, "choose another name, or use the existing one"},
	{cairn.ErrBusy, exitConflict, "wait for the task, or see: cairn task list"},
	{cairn.ErrInUse, exitConflict, "remove what depends on it first"},
	{cairn.ErrStale, exitConflict, "check the current state, then repeat the command"},
	{cairn.ErrPrecondition, exitPrecondition, ""},
	{cairn.ErrQuota, exitPrecondition, "see: cairn quota show"},
	{cairn.ErrCapacity, exitPrecondition, "for the reason, an operator can see: cairn placement explain --size SIZE"},
	{cairn.ErrNoSpace, exitPrecondition, "free some space, or extend it"},
	{cairn.ErrDataLoss, exitPrecondition, "nothing was changed"},
	{cairn.ErrNotSupported, exitPrecondition, "an operator can see: cairn pool list -o wide, cairn type list -o wide"},
	{cairn.ErrUpgrade, exitPrecondition, "the oldest node needs an upgrade; an operator can see: cairn node list -o wide"},
	{cairn.ErrTimeout, exitTimeout, "it may still happen; check before you repeat it"},
	{cairn.ErrUnknownOutcome, exitTimeout, "check whether it happened before you repeat it"},
	{context.DeadlineExceeded, exitTimeout, "check whether it happened, or raise --timeout"},
	{errs.ErrNoServer, exitUnavailable, "is `cairn server` running there? To try other nodes, set CAIRN_ADDR"},
	{cairn.ErrUnavailable, exitUnavailable, "nothing was changed; see: cairn status"},
	{cairn.ErrDenied, exitOther, "ask an administrator for a user with another role"},
	{cairn.ErrUnauthenticated, exitOther, "ask an administrator to renew your configuration"},
	{cairn.ErrCorrupt, exitOther, "keep the evidence before you repair anything"},
	{context.Canceled, exitInterrupted, ""},
}

// exitCode returns the exit code for err.
func exitCode(err error) int {
	if err == nil {
		return exitOK
	}
	if failed, ok := errors.AsType[*client.TaskError](err); ok && errors.Is(err, cairn.ErrUnavailable) &&
		(isBlockedCreationOrDeletion(failed.Task) || fsm.OperationOf(cairn.TaskKind(failed.Task.GetKind())).ReplacesData()) {
		return exitTimeout // It continues later, or may have written some of the data.
	}
	for _, o := range errorClasses {
		if errors.Is(err, o.err) {
			return o.code
		}
	}
	return exitOther
}

// formatError formats err as exactly one line: what failed, why and, after a semicolon, what to do.
func formatError(err error) string { return adaptAdviceToRole(formatErrorForAnyRole(err), err) }

func formatErrorForAnyRole(err error) string {
	text := strings.TrimSpace(strings.ReplaceAll(sanitizeLine(cairn.TrimSentinels(err.Error())), context.Canceled.Error(), "interrupted"))
	if elsewhere, ok := errors.AsType[*elsewhereError](err); ok {
		return "cairn: " + text + "; " + elsewhere.advice()
	}
	if advice := remedyForError(err); advice != "" {
		return "cairn: " + text + "; " + advice
	}
	// A placement error lists its reasons, and the general advice would explain another request.
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNoPoolFits || cause == cairn.CauseNotServed || strings.Contains(text, "; ") {
		return "cairn: " + text
	}
	// A task may have written data before its node failed. One that has not says so itself.
	if _, isTask := errors.AsType[*client.TaskError](err); isTask && errors.Is(err, cairn.ErrUnavailable) {
		return "cairn: " + text + "; see: cairn status"
	}
	for _, o := range errorClasses {
		if errors.Is(err, o.err) && o.advice != "" {
			return "cairn: " + text + "; " + o.advice
		}
	}
	return "cairn: " + text
}

// maxLineBytes limits the length of a printed line, so that a 10 kB name cannot push the cause off
// the screen.
const maxLineBytes = 1000

// sanitizeLine escapes control characters, line breaks and invalid bytes, and truncates text at
// maxLineBytes.
func sanitizeLine(text string) string {
	var line strings.Builder
	for i, r := range text {
		if line.Len() >= maxLineBytes {
			line.WriteString("…")
			break
		}
		switch {
		case r == utf8.RuneError && !strings.HasPrefix(text[i:], string(utf8.RuneError)):
			fmt.Fprintf(&line, `\x%02x`, text[i])
		case r == ' ' || unicode.IsPrint(r):
			line.WriteRune(r)
		default:
			line.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return line.String()
}

// messageError is an error with a complete message. It wraps a sentinel without appending the
// sentinel's text.
type messageError struct {
	text     string
	sentinel error
}

// usagef returns an error for an invalid command line. It wraps cairn.ErrInvalid.
func usagef(format string, args ...any) error {
	return &messageError{fmt.Sprintf(format, args...), cairn.ErrInvalid}
}

// preconditionf returns an error for a command that the current state does not allow. It wraps
// cairn.ErrPrecondition.
func preconditionf(format string, args ...any) error {
	return &messageError{fmt.Sprintf(format, args...), cairn.ErrPrecondition}
}

func (e *messageError) Error() string { return e.text }

func (e *messageError) Unwrap() error { return e.sentinel }

// isBlockedCreationOrDeletion excludes moves, whose exit code scripts already depend on.
func isBlockedCreationOrDeletion(t *pb.Task) bool {
	step := cairn.Status(t.GetStep())
	return t.GetBlocked() && (step == cairn.StatusCreating || step == cairn.StatusDeleting)
}
