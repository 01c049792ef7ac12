package webdav

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// sleepFor waits until d has elapsed.
func (f *fixture) sleepFor(d time.Duration) {
	f.Helper()
	start := time.Now()
	f.waitFor("the delay to elapse", func() bool { return time.Since(start) > d })
}

func TestStalledUploadTimesOut(t *testing.T) {
	f := newFixture(t)
	f.writeFile("file", "old")
	f.e.stall = 20 * time.Millisecond
	f.mustExport()
	w, response, err := startUpload(f.ctx, f.server, f.client, f.url("/file"), "half")
	f.must(err)
	defer w.Close()
	select {
	case res := <-response:
		if res.err == nil && res.status != 408 {
			t.Errorf("a stalled upload ended with %d %q", res.status, res.body)
		}
	case <-f.ctx.Done():
		t.Fatal("a stalled upload did not time out")
	}
	f.expectFileContent("file", "old")
}

// TestQuiescedRequestDoesNotTimeOut checks that a fully received request may wait for a
// snapshot indefinitely, and that an idle connection stays usable.
func TestQuiescedRequestDoesNotTimeOut(t *testing.T) {
	f := newFixture(t)
	f.e.stall = 20 * time.Millisecond
	f.writeFile("other", "content")
	f.mustExport()
	resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
	f.must(err)
	response := make(chan result, 1)
	// Send a request without a body. net/http then starts its background read for disconnects at
	// once, so no read deadline may expire while the request waits.
	go func() { response <- f.sendRequest("PUT", "/file", "") }()
	f.waitForBlockedCommits(1)
	f.sleepFor(5 * f.e.stall)
	resume()
	if res := <-response; res.err != nil || res.status != 201 {
		t.Errorf("a PUT that waited for its commit: %d %q %v", res.status, res.body, res.err)
	}
	f.expectStatus(200, "GET", "/other", "")
	f.sleepFor(5 * f.e.stall)
	// The body is a stream, so the HTTP client cannot hide a failure by retrying.
	w, written, err := startUpload(f.ctx, f.server, f.client, f.url("/file"), "not to be repeated, ")
	f.must(err)
	f.must(w.Close())
	if res := <-written; res.err != nil || res.status != 204 {
		t.Errorf("a PUT over a connection that was idle: %d %q %v", res.status, res.body, res.err)
	}
}

// cancelingWriter cancels the request's context at the first byte of the response.
type cancelingWriter struct {
	http.ResponseWriter
	cancel context.CancelFunc
}

func (c cancelingWriter) Write(p []byte) (int, error) {
	c.cancel()
	return c.ResponseWriter.Write(p)
}

// TestTruncatedListingAbortsResponse checks that an unfinished listing does not look complete to
// the client.
func TestTruncatedListingAbortsResponse(t *testing.T) {
	f := newFixture(t)
	f.writeFile("a", "")
	f.writeFile("b", "")
	f.mustExport()
	ctx, cancel := context.WithCancel(f.ctx)
	r := httptest.NewRequestWithContext(ctx, "PROPFIND", "https://host/shares/share-1/", http.NoBody)
	r.RemoteAddr = "127.0.0.1:1"
	defer func() {
		if cause, _ := recover().(error); !errors.Is(cause, http.ErrAbortHandler) {
			t.Errorf("a truncated listing was sent as if complete (%v)", cause)
		}
	}()
	f.e.ServeHTTP(cancelingWriter{httptest.NewRecorder(), cancel}, r)
}

// slowClient takes a second for each read and write.
type slowClient struct {
	http.ResponseWriter
	body io.Reader
}

func (c slowClient) Read(p []byte) (int, error) {
	<-time.After(time.Second)
	return c.body.Read(p)
}

func (c slowClient) Write(p []byte) (int, error) {
	<-time.After(time.Second)
	return c.ResponseWriter.Write(p)
}

func TestLatencyOmitsSlowClient(t *testing.T) {
	f := newFixture(t)
	f.mustExport()
	synctest.Test(t, func(t *testing.T) {
		for _, request := range []struct{ method, body string }{{"PUT", "content"}, {"GET", ""}} {
			client := slowClient{httptest.NewRecorder(), strings.NewReader(request.body)}
			r := httptest.NewRequestWithContext(t.Context(), request.method, "https://host/shares/share-1/file", client)
			r.RemoteAddr = "127.0.0.1:1"
			f.e.ServeHTTP(client, r)
		}
	})
	var got iostat.Amounts
	f.e.CollectIO(func(_ cairn.ReplicaID, r iostat.Reading) { got = r.Amounts })
	if want := (iostat.Amounts{ReadOps: 1, WriteOps: 1, ReadBytes: 7, WriteBytes: 7, TimedOps: 2}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
