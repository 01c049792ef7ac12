package rest

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/cairn-storage/cairn"
)

// statusError is an error with an HTTP status.
type statusError struct {
	status int
	error
}

func (e statusError) Unwrap() error { return e.error }

// Errorf returns an error that is reported with the given status.
func Errorf(status int, format string, args ...any) error {
	return statusError{status, fmt.Errorf(format, args...)}
}

// BadRequest returns an error with the status 400.
func BadRequest(format string, args ...any) error {
	return Errorf(http.StatusBadRequest, format, args...)
}

// Forbidden returns an error with the status 403.
func Forbidden(format string, args ...any) error {
	return Errorf(http.StatusForbidden, format, args...)
}

// NotFound returns an error with the status 404.
func NotFound(format string, args ...any) error { return Errorf(http.StatusNotFound, format, args...) }

// Conflict returns an error with the status 409.
func Conflict(format string, args ...any) error { return Errorf(http.StatusConflict, format, args...) }

// Remap changes the status of err if it has the status "from". OpenStack reports the same cause
// with different codes in different routes.
func Remap(err error, from, to int) error {
	if StatusOf(err) == from {
		return statusError{to, err}
	}
	return err
}

// IsPlacementError reports whether Cairn rejected a request because no pool fits.
func IsPlacementError(err error) bool {
	cause, _ := cairn.CauseOf(err)
	return cause == cairn.CauseNoPoolFits || errors.Is(err, cairn.ErrCapacity)
}

// NoPoolFits replaces the text of a placement error for callers who are not administrators. That
// text has the names and the free space of pools.
const NoPoolFits = "no pool fits the request: none has enough space and supports the protocol, zone and type; an administrator can see the details"

// StatusOf returns the HTTP status for an error of this package or of Cairn's API, and 200 for nil.
func StatusOf(err error) int {
	if e, ok := errors.AsType[statusError](err); ok {
		return e.status
	}
	is := func(targets ...error) bool {
		for _, target := range targets {
			if errors.Is(err, target) {
				return true
			}
		}
		return false
	}
	switch {
	case err == nil:
		return http.StatusOK
	case is(cairn.ErrInvalid, cairn.ErrPrecondition, cairn.ErrInUse, cairn.ErrCapacity, cairn.ErrNotSupported, cairn.ErrDataLoss):
		return http.StatusBadRequest
	case is(cairn.ErrUnauthenticated):
		return http.StatusUnauthorized
	case is(cairn.ErrDenied):
		return http.StatusForbidden
	case is(cairn.ErrNotFound):
		return http.StatusNotFound
	case is(cairn.ErrExists, cairn.ErrBusy, cairn.ErrStale):
		return http.StatusConflict
	case is(cairn.ErrQuota):
		return http.StatusRequestEntityTooLarge
	case is(cairn.ErrUnavailable, cairn.ErrUnknownOutcome, cairn.ErrTimeout, cairn.ErrUpgrade, cairn.ErrNoSpace, context.DeadlineExceeded, context.Canceled):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// FaultBody formats an error as Manila and Cinder do, such as {"itemNotFound": {...}}.
func FaultBody(status int, message string) any {
	name, ok := map[int]string{
		http.StatusBadRequest:            "badRequest",
		http.StatusUnauthorized:          "unauthorized",
		http.StatusForbidden:             "forbidden",
		http.StatusNotFound:              "itemNotFound",
		http.StatusMethodNotAllowed:      "badMethod",
		http.StatusConflict:              "conflictingRequest",
		http.StatusRequestEntityTooLarge: "overLimit",
		http.StatusTooManyRequests:       "overLimit",
		http.StatusServiceUnavailable:    "serviceUnavailable",
	}[status]
	if !ok {
		name = "computeFault"
	}
	return Object{name: Object{"code": status, "message": message}}
}

// ExplainHidden returns err, unless it is a 404 for an object of another project that the caller can
// reach through Nova. Nova would take the object for deleted, and remove an instance's disk. find
// looks the object up, and runs with an administrator's rights.
func (r *Request) ExplainHidden(err error, find func(*Request) error) error {
	if StatusOf(err) != http.StatusNotFound || r.Caller.CloudConn == nil {
		return err
	}
	global := *r
	global.Caller.Admin, global.Caller.Conn, global.API = true, r.Caller.CloudConn, newAPI(r.Caller.CloudConn)
	if findErr := find(&global); StatusOf(findErr) == http.StatusNotFound {
		return err
	} else if findErr != nil {
		return findErr
	}
	return Forbidden("token: is not for this object's project; log in to that project, or to Keystone's admin project")
}
