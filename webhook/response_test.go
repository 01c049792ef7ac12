package webhook

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

type receiverFunc func() *http.Response

func (f receiverFunc) RoundTrip(*http.Request) (*http.Response, error) { return f(), nil }

// TestRetriesAfterFailedResponse checks when the sender retries, and what it reports, after the
// receiver fails the first attempt.
func TestRetriesAfterFailedResponse(t *testing.T) {
	for name, test := range map[string]struct {
		status     int
		retryAfter string
		attempts   []time.Duration
		reported   error
	}{
		"no header":     {500, "", []time.Duration{0, time.Second}, cairn.ErrUnavailable},
		"seconds":       {429, "900", []time.Duration{0, 15 * time.Minute}, cairn.ErrUnavailable},
		"date":          {503, "Sat, 01 Jan 2000 00:02:00 GMT", []time.Duration{0, 2 * time.Minute}, cairn.ErrUnavailable},
		"past date":     {503, "Fri, 01 Jan 1999 00:00:00 GMT", []time.Duration{0, time.Second}, cairn.ErrUnavailable},
		"too long":      {503, "99999999999999999999", []time.Duration{0, maxRetryAfter}, cairn.ErrUnavailable},
		"invalid value": {503, "-5", []time.Duration{0, time.Second}, cairn.ErrUnavailable},
		"gone":          {410, "", []time.Duration{0}, ErrGone},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				file := filepath.Join(t.TempDir(), "last")
				if err := os.WriteFile(file, []byte("0\n"), 0o600); err != nil {
					t.Fatal(err)
				}
				var attempts []time.Duration
				var reports []error
				sender, err := New(Config{
					URL: "http://127.0.0.1/", Secret: secret, File: file, Pause: time.Second, Logger: slog.New(slog.DiscardHandler),
					Log:    func() Log { return fakeLog{{Seq: 1, Kind: "node.down"}} },
					Data:   func(*cairn.Event) ([]byte, error) { return []byte("{}"), nil },
					Report: func(err error) { reports = append(reports, err) },
				})
				if err != nil {
					t.Fatal(err)
				}
				start := time.Now()
				sender.client.Transport = receiverFunc(func() *http.Response {
					sender.Wake() // a new event must not shorten the pause
					if attempts = append(attempts, time.Since(start)); len(attempts) > 1 {
						return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}
					}
					return &http.Response{StatusCode: test.status, Header: http.Header{"Retry-After": {test.retryAfter}}, Body: http.NoBody}
				})
				ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
				defer cancel()
				sender.Run(ctx)
				if !slices.Equal(attempts, test.attempts) {
					t.Errorf("attempts after %v, want %v", attempts, test.attempts)
				}
				if recovered := reports[len(reports)-1] == nil; !errors.Is(reports[0], test.reported) || recovered != (len(attempts) > 1) {
					t.Errorf("reported %v", reports)
				}
			})
		})
	}
}
