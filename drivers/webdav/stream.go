package webdav

import (
	"errors"
	"io"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// Counters are totals since the exporter was created.
type Counters struct {
	Requests int64
	Refused  int64 // responses with a status of 400 or higher
	BytesIn  int64 // bytes read from request bodies
	BytesOut int64 // bytes written to response bodies
}

type counters struct{ requests, refused, bytesIn, bytesOut atomic.Int64 }

// Counters returns the current totals.
func (e *Exporter) Counters() Counters {
	c := &e.counters
	return Counters{c.requests.Load(), c.refused.Load(), c.bytesIn.Load(), c.bytesOut.Load()}
}

// CollectIO calls add with the requests of each exported share. It skips snapshots and standbys.
func (e *Exporter) CollectIO(add func(cairn.ReplicaID, iostat.Reading)) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	for id, x := range e.exports {
		if id.Snapshot == "" {
			add(id.Replica, x.io.Reading())
		}
	}
}

// requestStream wraps the I/O of one request in both directions. It counts bytes, times out stalled
// transfers, and can be aborted from another goroutine. It uses connection deadlines, because
// contexts do not interrupt a blocked read or write.
type requestStream struct {
	http.ResponseWriter
	control  *http.ResponseController
	counters *counters
	// download and upload are set while the respective body holds a file's content.
	download, upload *iostat.Direction
	waited           time.Duration // time spent in reads from and writes to the client
	stall            time.Duration
	started          bool // whether the status line has been sent
	broken           bool // whether the handler failed after the status was sent

	mu sync.Mutex
	// closed is set once the request is aborted or has ended. The stream then no longer changes the
	// connection's deadlines.
	closed bool
}

func newRequestStream(w http.ResponseWriter, c *counters, stall time.Duration) *requestStream {
	return &requestStream{ResponseWriter: w, control: http.NewResponseController(w), counters: c, stall: stall}
}

// setDeadline sets a read or write deadline and ignores errors. A writer without deadlines
// (ErrNotSupported) cannot stall, and a closed connection fails at the next read or write.
func (w *requestStream) setDeadline(set func(time.Time) error, at time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		_ = set(at)
	}
}

// abort makes blocked and future reads and writes fail.
func (w *requestStream) abort() {
	past := time.Unix(1, 0)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.closed {
		w.closed = true
		_ = w.control.SetReadDeadline(past)
		_ = w.control.SetWriteDeadline(past)
	}
}

// freezeDeadlines keeps the stream from changing the connection's deadlines after the request has
// ended, because the connection may be reused. The server resets them for the next request.
func (w *requestStream) freezeDeadlines() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
}

func (w *requestStream) WriteHeader(status int) {
	if w.started {
		w.broken = w.broken || status >= http.StatusInternalServerError
		return
	}
	w.started = true
	if status >= http.StatusBadRequest {
		w.counters.refused.Add(1)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *requestStream) Write(p []byte) (int, error) {
	if !w.started {
		w.WriteHeader(http.StatusOK)
	}
	start := time.Now()
	w.setDeadline(w.control.SetWriteDeadline, start.Add(w.stall))
	n, err := w.ResponseWriter.Write(p)
	w.waited += time.Since(start)
	w.counters.bytesOut.Add(int64(n))
	if w.download != nil {
		w.download.AddBytes(n)
	}
	return n, err
}

// writeError sends a one-line error response. If the response has already started, it marks the
// response as broken instead.
func (w *requestStream) writeError(r *httpError) {
	if w.started {
		w.broken = true
		return
	}
	header := w.Header()
	switch {
	case r.status == http.StatusUnauthorized:
		header.Set("WWW-Authenticate", `Basic realm="cairn", charset="UTF-8"`)
	case r.status == http.StatusMethodNotAllowed:
		header.Set("Allow", allowedMethods)
	case r.retryAfter != "":
		header.Set("Retry-After", r.retryAfter)
	}
	if r.unchanged {
		header.Set(Unchanged, "1")
	}
	header.Del("ETag")
	header.Set("Content-Type", "text/plain; charset=utf-8")
	header.Set("Content-Length", strconv.Itoa(len(r.message)+1))
	w.WriteHeader(r.status)
	_, _ = io.WriteString(w, r.message+"\n") // A write error means that the client has disconnected.
}

// requestBody reads a request body with the deadlines and counters of its requestStream.
type requestBody struct {
	io.ReadCloser
	stream *requestStream
}

// Read converts network errors to an httpError, so that they are never mistaken for storage errors.
func (b *requestBody) Read(p []byte) (int, error) {
	w := b.stream
	start := time.Now()
	w.setDeadline(w.control.SetReadDeadline, start.Add(w.stall))
	n, err := b.ReadCloser.Read(p)
	w.waited += time.Since(start)
	w.counters.bytesIn.Add(int64(n))
	if w.upload != nil {
		w.upload.AddBytes(n)
	}
	if err == nil {
		return n, nil
	}
	// Clear the read deadline at the end of the body. net/http keeps reading to detect a
	// disconnect, and would mistake an expired deadline for one.
	w.setDeadline(w.control.SetReadDeadline, time.Time{})
	switch {
	case errors.Is(err, io.EOF):
		return n, io.EOF
	case errors.Is(err, os.ErrDeadlineExceeded):
		return n, newHTTPError(http.StatusRequestTimeout, "the upload sent nothing for too long, or the export was withdrawn; nothing was changed")
	}
	return n, newHTTPError(http.StatusBadRequest, "the upload was interrupted; nothing was changed")
}
