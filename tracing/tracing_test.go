package tracing

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestExportErrorRedactsURLPath checks that the log message for a failed export names the collector
// but omits the URL's path, which may contain a token.
func TestExportErrorRedactsURLPath(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	var log bytes.Buffer
	tracer, err := New(t.Context(), Config{URL: server.URL + "/v1/s3cret", Node: "n1", Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	_, end := tracer.Call(t.Context(), "request", "ShareService/CreateShare", false)
	end(nil)
	if err := tracer.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if text := log.String(); !strings.Contains(text, "were not sent") || !strings.Contains(text, server.URL) || strings.Contains(text, "s3cret") {
		t.Errorf("unexpected log output: %s", text)
	}
}
