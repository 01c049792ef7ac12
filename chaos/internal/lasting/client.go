package lasting

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	writeInterval = 250 * time.Millisecond
	// overlapAfter is how long a client waits for a write before it starts another one. A write that
	// hangs on the faulty node would otherwise add its timeout to the measured pause.
	overlapAfter = 500 * time.Millisecond
	// MaxOverlap is the most calls of one client's function that run at the same time.
	MaxOverlap = int(callTimeout/(writeInterval+overlapAfter)) + 2
	// maxServedPause is the longest time between the writes of a client that counts as served.
	maxServedPause = 5 * time.Second
)

// client writes continuously, and measures its pauses.
type client struct {
	name  string
	write func(context.Context) error

	mu          sync.Mutex
	lastSuccess time.Duration
	longest     time.Duration
	lastError   string
}

func (c *client) run(ctx context.Context, w *watch) {
	var writes sync.WaitGroup
	defer writes.Wait()
	for isRunning := true; isRunning; isRunning = w.sleep(ctx, writeInterval) {
		waiting, done := context.WithCancel(ctx)
		writes.Go(func() {
			defer done()
			err := w.call(ctx, c.write)
			c.record(w.now(), err)
		})
		w.sleep(waiting, overlapAfter)
	}
}

func (c *client) record(now time.Duration, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.lastError = err.Error()
	} else if now > c.lastSuccess {
		c.longest, c.lastSuccess = max(c.longest, now-c.lastSuccess), now
	}
}

func (c *client) isPaused(now time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now-c.lastSuccess > maxServedPause
}

// longestPause returns 0 and an error if the client is not served now. A pause above the limit is
// also an error.
func (c *client) longestPause(now, limit time.Duration) (time.Duration, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch pause := now - c.lastSuccess; {
	case pause > maxServedPause:
		return 0, fmt.Errorf("has not been served for %s; last error: %s", pause.Round(time.Second), c.lastError)
	case c.longest > limit:
		return c.longest, fmt.Errorf("was not served for %s; last error: %s", c.longest.Round(time.Second), c.lastError)
	}
	return c.longest, nil
}
