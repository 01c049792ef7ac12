package gateway

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// stallTimeout aborts a transfer that makes no progress. The local file server uses the same limit.
const stallTimeout = 2 * time.Minute

// lingerTimeout is how long a client may keep sending after the response. It matches nginx's
// lingering_timeout.
const lingerTimeout = 5 * time.Second

// upload wraps a client's request body and makes io.EOF sticky. http.Transport reads again after
// EOF, and drops the connection on any other result. The server closes the body when the response
// starts, so that second read could otherwise fail.
type upload struct {
	io.ReadCloser
	started, ended atomic.Bool
}

func (u *upload) Read(p []byte) (int, error) {
	if u.ended.Load() {
		return 0, io.EOF
	}
	u.started.Store(true)
	n, err := u.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		u.ended.Store(true)
	}
	return n, err
}

// discardRemainingBody discards the rest of the request body after the response. Closing a
// connection while data arrives resets it, and the client would see a network error instead of the
// reason for the rejection. A body that was never read is not drained, because the client received
// no "100 Continue".
func (u *upload) discardRemainingBody(control *http.ResponseController) {
	if !u.started.Load() || u.ended.Load() || control.Flush() != nil {
		return
	}
	// Ignore the error, because not every ResponseWriter supports deadlines.
	_ = control.SetReadDeadline(time.Now().Add(lingerTimeout))
	_, _ = io.Copy(io.Discard, u) // The response is already sent, so errors do not matter.
	_ = control.SetReadDeadline(time.Time{})
}

// errDetached is returned by reads of an attemptBody after its attempt has ended.
var errDetached = errors.New("request body: the attempt has ended")

// attemptBody wraps the request body for one attempt to serve the request. It records whether the
// body was read, and rejects reads after the attempt has ended. If the body is still unread, the
// next attempt can safely reuse it.
type attemptBody struct {
	inner   io.ReadCloser
	control *http.ResponseController

	mu       sync.Mutex
	touched  bool
	detached bool
}

func newAttemptBody(inner io.ReadCloser, control *http.ResponseController) *attemptBody {
	return &attemptBody{inner: inner, control: control}
}

// Read reads from the client, with a stall timeout.
func (b *attemptBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	if b.detached {
		b.mu.Unlock()
		return 0, errDetached
	}
	b.touched = true
	b.mu.Unlock()
	// Ignore the error, because not every ResponseWriter supports deadlines.
	_ = b.control.SetReadDeadline(time.Now().Add(stallTimeout))
	n, err := b.inner.Read(p)
	if err != nil {
		// Clear the deadline at the end of the body, because net/http keeps reading the connection
		// to detect a disconnect.
		_ = b.control.SetReadDeadline(time.Time{})
	}
	return n, err
}

// Close does nothing. The server closes the client's body at the end of the request.
func (b *attemptBody) Close() error { return nil }

// rejectFurtherReads rejects all further reads, and reports whether the body is still unread.
func (b *attemptBody) rejectFurtherReads() (untouched bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.detached = true
	return !b.touched
}

// deadlineWriter aborts a response that the client stops reading.
type deadlineWriter struct {
	http.ResponseWriter
	control  *http.ResponseController
	isHTTP10 bool // HTTP/1.0 clients would mistake a 1xx response for the final one
}

// WriteHeader implements http.ResponseWriter.
func (p *deadlineWriter) WriteHeader(status int) {
	if status >= http.StatusOK || !p.isHTTP10 {
		p.ResponseWriter.WriteHeader(status)
	}
}

func (p *deadlineWriter) Write(data []byte) (int, error) {
	// Ignore the error, because not every ResponseWriter supports deadlines.
	_ = p.control.SetWriteDeadline(time.Now().Add(stallTimeout))
	return p.ResponseWriter.Write(data)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (p *deadlineWriter) Unwrap() http.ResponseWriter { return p.ResponseWriter }

// unchangedFilter is a ResponseWriter that suppresses a 503 response from the local file server if
// the request had no effect. The gateway can then retry the request.
type unchangedFilter struct {
	http.ResponseWriter
	unchanged   string
	savedHeader http.Header
	suppressed  bool
}

// WriteHeader implements http.ResponseWriter.
func (h *unchangedFilter) WriteHeader(status int) {
	if status != http.StatusServiceUnavailable || h.Header().Get(h.unchanged) == "" {
		h.ResponseWriter.WriteHeader(status)
		return
	}
	h.suppressed = true
	header := h.Header()
	clear(header)
	for name, values := range h.savedHeader {
		header[name] = values
	}
}

func (h *unchangedFilter) Write(data []byte) (int, error) {
	if h.suppressed {
		return len(data), nil
	}
	return h.ResponseWriter.Write(data)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (h *unchangedFilter) Unwrap() http.ResponseWriter { return h.ResponseWriter }
