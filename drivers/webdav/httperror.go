package webdav

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"syscall"

	"github.com/cairn-storage/cairn"
)

// allowedMethods is the value of the Allow header in a 405 response.
const allowedMethods = "OPTIONS, GET, HEAD, PROPFIND, PUT, DELETE, MKCOL, COPY, MOVE, LOCK, UNLOCK, PROPPATCH"

// httpError is an error response: a status code and a one-line message with the cause and the
// remedy.
type httpError struct {
	status  int
	message string
	// retryAfter is the Retry-After header in seconds, or "".
	retryAfter string
	// unchanged is true if the request certainly had no effect and may be retried on another node.
	unchanged bool
}

// Unchanged is the header that marks a 503 response whose request had no effect, because this node
// is not serving the share.
const Unchanged = "Cairn-Unchanged"

// Response headers of a committed change: the ID of the replica that committed it, and that
// replica's epoch. A client that collects them can detect whether two replicas were ever writable
// at the same time.
const (
	Replica = "Cairn-Replica"
	Epoch   = "Cairn-Epoch"
)

// Point is the response header that names the replicated snapshot (sync point) from which a standby
// served a read. Responses with the same value are mutually consistent.
const Point = "Cairn-Point"

func (r *httpError) Error() string { return fmt.Sprintf("%s (%d)", r.message, r.status) }

func newHTTPError(status int, message string) *httpError {
	return &httpError{status: status, message: message}
}

// newRetryElsewhereError returns a 503 for a request that had no effect and that another node may
// be able to serve.
func newRetryElsewhereError(message string) *httpError {
	return &httpError{status: http.StatusServiceUnavailable, message: message, unchanged: true}
}

// toHTTPError maps an error to a response. It returns 404 only for paths that certainly do not
// exist. An unrecognized error becomes a generic 500 with known set to false: the caller must log
// it for the operator, and the client learns nothing about the machine.
func toHTTPError(err error) (response *httpError, known bool) {
	var errno syscall.Errno
	var path *fs.PathError
	switch {
	case errors.As(err, &response):
		return response, true
	case errors.Is(err, cairn.ErrNoSpace):
		return newHTTPError(http.StatusInsufficientStorage, err.Error()), true
	case errors.Is(err, cairn.ErrUnavailable):
		response = newRetryElsewhereError("this node has lost contact with the cluster and may not serve the share now; try again")
		response.retryAfter = "2"
		return response, true
	case errors.Is(err, cairn.ErrStale):
		// Respond with 503, because sync clients would interpret 410 as "permanently deleted".
		return newRetryElsewhereError("this node does not serve the share in this role now; look up the share's current location"), true
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return newHTTPError(http.StatusServiceUnavailable, "the export was withdrawn during the request"), true
	case errors.As(err, &errno):
		return errnoToHTTPError(errno)
	case errors.As(err, &path) && !errors.Is(err, fs.ErrClosed):
		// A PathError without an errno comes from os.Root: the path escapes the share.
		return errLinkEscapes(), true
	}
	return errInternal(), false
}

func errnoToHTTPError(errno syscall.Errno) (response *httpError, known bool) {
	switch errno {
	case syscall.ENOENT, syscall.ENOTDIR:
		return newHTTPError(http.StatusNotFound, "no such file or directory"), true
	case syscall.ENOSPC, syscall.EDQUOT:
		return newHTTPError(http.StatusInsufficientStorage, "the storage under this share is full; delete files, or tell the operator to add space to the pool"), true
	case syscall.EACCES, syscall.EPERM, syscall.EROFS:
		return newHTTPError(http.StatusForbidden, "the file system of the node does not permit this"), true
	case syscall.ELOOP:
		return errLinkLoop(), true
	case syscall.ENAMETOOLONG:
		return newHTTPError(http.StatusRequestURITooLong, "a name on this path is longer than the file system can hold"), true
	}
	return errInternal(), false
}

func errInternal() *httpError {
	return newHTTPError(http.StatusInternalServerError, "internal error; see the node's log for the cause")
}
