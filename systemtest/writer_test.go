package systemtest

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// metadataWriter continuously increments a counter in a share's metadata, writing n before n+1. The
// client library retries requests with an unknown outcome under the same idempotency token, so any
// remaining error is one that a user would have seen.
type metadataWriter struct {
	t        *testing.T
	api      *client.Client
	share    string
	stop     chan struct{}
	progress chan struct{}
	done     chan struct{}
	written  int
	slowest  time.Duration
	err      error
}

func startMetadataWriter(t *testing.T, cfg client.Config, share string) *metadataWriter {
	t.Helper()
	api, err := client.Dial(cfg)
	if err != nil {
		t.Fatal(err)
	}
	w := &metadataWriter{t: t, api: api, share: share, stop: make(chan struct{}), progress: make(chan struct{}), done: make(chan struct{})}
	go w.writeLoop(t.Context())
	t.Cleanup(func() {
		select {
		case <-w.done:
		default:
			w.stopAndWait()
		}
		if err := api.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

func (w *metadataWriter) writeLoop(ctx context.Context) {
	defer close(w.done)
	for {
		select {
		case <-w.stop:
			return
		default:
		}
		began := time.Now()
		_, w.err = w.api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{
			Share: w.share, SetMetadata: map[string]string{"touched": strconv.Itoa(w.written + 1)},
		})
		if w.err != nil {
			return
		}
		w.written++
		w.slowest = max(w.slowest, time.Since(began))
		select {
		case w.progress <- struct{}{}:
		default:
		}
	}
}

// awaitWrites waits for the given number of further writes.
func (w *metadataWriter) awaitWrites(writes int) {
	w.t.Helper()
	for range writes {
		select {
		case <-w.progress:
		case <-w.done:
			w.t.Fatalf("write %d: %v", w.written+1, w.err)
		}
	}
}

// stopAndWait stops the writer, and returns the number of writes and the duration of the slowest
// one.
func (w *metadataWriter) stopAndWait() (written int, slowest time.Duration) {
	w.t.Helper()
	close(w.stop)
	<-w.done
	if w.err != nil {
		w.t.Errorf("write %d: %v", w.written+1, w.err)
	}
	return w.written, w.slowest
}
