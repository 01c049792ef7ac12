package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// These errors identify the component that failed, for cases in which that matters more than the
// cause.
var (
	errPool   = errors.New("pool does not answer")
	errExport = errors.New("cannot be served")
)

// faultCodes maps driver errors to fault codes. The first match wins.
var faultCodes = []struct {
	err  error
	code cairn.FaultCode
}{
	{errKey, cairn.FaultKey},
	{errExport, cairn.FaultExport},
	{errNotReverted, cairn.FaultNoRevert},
	{mirror.ErrMirrorsCannotGrow, cairn.FaultUnsupport},
	{context.DeadlineExceeded, cairn.FaultTimeout},
	{cairn.ErrTimeout, cairn.FaultTimeout},
	{cairn.ErrNoSpace, cairn.FaultNoSpace},
	{cairn.ErrInUse, cairn.FaultInUse},
	{cairn.ErrDataLoss, cairn.FaultDataLoss},
	{cairn.ErrExists, cairn.FaultForeign},
	{cairn.ErrNotSupported, cairn.FaultUnsupport},
	{cairn.ErrNotFound, cairn.FaultMissing},
	// List ErrCorrupt before errPool, so that corrupt data is not reported as a missing pool.
	{cairn.ErrCorrupt, cairn.FaultUnknown},
	{errPool, cairn.FaultPool},
}

// wrapPoolError wraps the error of a pool query in errPool. It hides cairn.ErrNotFound from
// errors.Is, so that callers do not conclude that the replica is absent. Only ErrNotFound from Stat
// proves that.
func wrapPoolError(what string, err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		// Include only the text, so that errors.Is does not match ErrNotFound.
		return fmt.Errorf("%s: %w: %s", what, errPool, err.Error())
	}
	if errors.Is(err, cairn.ErrCorrupt) || errors.Is(err, drivers.ErrForeign) { // The pool has answered.
		return fmt.Errorf("%s: %w", what, err)
	}
	return fmt.Errorf("%s: %w: %w", what, errPool, err)
}

// faultError is an error that carries the fault of another resource, including its code.
type faultError struct{ cairn.Fault }

func (e faultError) Error() string { return e.Message }

// faultFromError converts err to a fault. If the code and message equal those of old, it returns
// old, which preserves the time when the fault began.
func (a *Actor) faultFromError(old cairn.Fault, err error) cairn.Fault {
	if err == nil {
		return cairn.Fault{}
	}
	// The message may contain file names that are not valid UTF-8.
	next := cairn.Fault{Code: cairn.FaultUnknown, Message: strings.ToValidUTF8(err.Error(), "?")}
	for _, row := range faultCodes {
		if errors.Is(err, row.err) {
			next.Code = row.code
			break
		}
	}
	if other := (faultError{}); errors.As(err, &other) {
		next.Code = other.Code
	}
	if next.Code == old.Code && next.Message == old.Message {
		return old
	}
	next.At = a.cfg.Now().UnixNano()
	return next
}
