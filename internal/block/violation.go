package block

import (
	"errors"
	"fmt"
)

// ErrViolation means that an assertion has found a broken invariant, which only a bug can cause.
var ErrViolation = errors.New("an internal check has stopped the replica")

// NewViolation describes a broken invariant to the operator.
func NewViolation(format string, args ...any) error {
	return fmt.Errorf("%w: %s; report this bug, and restart the node", ErrViolation, fmt.Sprintf(format, args...))
}

// ViolationHandler lets the owner of a layer stop using it. It returns the error for the step that
// the layer then omits. It may read the state of the layer, but must not wait for a request.
type ViolationHandler func(violation error) error

// Report passes a broken invariant to the handler, which may be nil.
func (h ViolationHandler) Report(format string, args ...any) error {
	if h == nil {
		return NewViolation(format, args...)
	}
	return h(NewViolation(format, args...))
}
