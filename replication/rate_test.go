package replication

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"
)

// Streams must share the rate from the first byte, and rate that was unused during a pause must not
// accumulate.
func TestStreamsShareRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, each, streams = 1 << 20, 5 << 20, 3
		l := newLimiter(rate)
		for round := range 2 {
			start := time.Now()
			var sending errgroup.Group
			for range streams {
				sending.Go(func() error {
					piece := l.maxChunkSize(chunkBytes)
					for sent := 0; sent < each; sent += piece {
						if err := l.wait(t.Context(), piece); err != nil {
							return err
						}
					}
					return nil
				})
			}
			must(t, sending.Wait())
			want := streams * each / rate * time.Second
			if took := time.Since(start); (want - took).Abs() > burst+time.Second/chunksPerSecond {
				t.Errorf("round %d: took %s, want %s", round, took, want)
			}
			sleep(t.Context(), time.Hour)
		}
	})
}

func TestRateLimitWaitEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(1)
		cause := errors.New("enough")
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Second, func() { cancel(cause) })
		must(t, l.wait(ctx, 1000))
		if err := l.wait(ctx, 1000); !errors.Is(err, cause) {
			t.Errorf("error %v", err)
		}
	})
}

func TestChunkSizeFollowsRateLimit(t *testing.T) {
	for rate, want := range map[int64]int{0: chunkBytes, 1: 1, 8000: 1000, 1 << 40: chunkBytes} {
		if got := newLimiter(rate).maxChunkSize(chunkBytes); got != want {
			t.Errorf("at %d bytes/s: %d, want %d", rate, got, want)
		}
	}
}
