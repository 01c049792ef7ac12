package replication

import (
	"context"
	"sync"
	"time"
)

// limiter is a token bucket with one token per byte. Its capacity is the number of tokens that
// accrue during the burst interval. All streams of a node share one limiter, in arrival order. It
// uses the monotonic clock. A nil limiter imposes no limit.
type limiter struct {
	rate int64 // limit in bytes per second

	mu   sync.Mutex
	next time.Time // time at which all reserved tokens have accrued
}

// burst is the longest idle time for which the rate limiter accumulates credit. chunksPerSecond
// makes chunks smaller at low rates, so that each stream shows progress even if many streams share
// the limit.
const (
	burst           = 100 * time.Millisecond
	chunksPerSecond = 8
)

func newLimiter(rate int64) *limiter {
	if rate <= 0 {
		return nil
	}
	return &limiter{rate: rate}
}

// maxChunkSize returns the largest chunk to send at the limiter's rate, capped at limit.
func (l *limiter) maxChunkSize(limit int) int {
	if l == nil {
		return limit
	}
	return int(min(max(l.rate/chunksPerSecond, 1), int64(limit)))
}

// wait blocks until n bytes may be sent.
func (l *limiter) wait(ctx context.Context, n int) error {
	if l == nil {
		return nil
	}
	timer := time.NewTimer(l.reserveTokens(time.Now(), n))
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// reserveTokens takes n tokens at time now, and returns how long the caller must wait.
func (l *limiter) reserveTokens(now time.Time, n int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if earliest := now.Add(-burst); l.next.Before(earliest) {
		l.next = earliest
	}
	delay := l.next.Sub(now)
	l.next = l.next.Add(time.Duration(float64(n) / float64(l.rate) * float64(time.Second)))
	return max(delay, 0)
}

// Pace waits until n bytes may be sent, for data that shares the server's rate limit without
// passing through it.
func (s *Server) Pace(ctx context.Context, n int) error { return s.rate.wait(ctx, n) }
