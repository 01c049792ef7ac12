package busyclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

const restartDelay = 100 * time.Millisecond

// step runs the operation with the number i.
type step func(ctx context.Context, i int) error

// Pause is the longest wait of a client.
type Pause struct {
	// Response ends with a success, or when an NFS server responds that it is in its grace period.
	Response time.Duration
	// Total includes the grace period.
	Total time.Duration
}

func (p Pause) String() string {
	if p.Total == p.Response {
		return fmt.Sprintf("%.1fs", p.Total.Seconds())
	}
	return fmt.Sprintf("%.1fs, and %.1fs with the grace period", p.Response.Seconds(), p.Total.Seconds())
}

// Client is a program that repeats one operation.
type Client struct {
	Name  string // of the program
	Share string // ID of its share or volume

	mu        sync.Mutex
	completed int
	longest   Pause
	lastErr   error
}

// run returns after the operation during which until ends, or with an error that no restart cures.
func (c *Client) run(ctx, until context.Context, do step, interval time.Duration) error {
	for i := 0; until.Err() == nil; i++ {
		var response time.Duration
		for began := time.Now(); ; local.Pause(ctx, restartDelay) {
			err := cmp.Or(do(ctx, i), ctx.Err())
			took := time.Since(began)
			if response == 0 && (err == nil || errors.Is(err, errGrace)) {
				response = took
			}
			if c.record(Pause{response, took}, err); err == nil {
				break
			} else if !errors.Is(err, errRestart) || ctx.Err() != nil {
				return fmt.Errorf("%s: %w", c.Name, err)
			}
		}
		local.Pause(until, interval)
	}
	return nil
}

func (c *Client) record(p Pause, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lastErr = err; err == nil {
		c.completed++
		c.longest = Pause{max(c.longest.Response, p.Response), max(c.longest.Total, p.Total)}
	}
}

func (c *Client) progress() (completed int, lastErr error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.completed, c.lastErr
}

// AwaitProgress waits until the client has completed more operations.
func (c *Client) AwaitProgress(ctx context.Context, operations int) error {
	before, _ := c.progress()
	return local.Await(ctx, "the progress of "+c.Name, func(context.Context) (bool, error) {
		completed, err := c.progress()
		if err != nil && !errors.Is(err, errRestart) {
			err = local.Fatal(err)
		}
		return completed >= before+operations, err
	})
}

// TakePause returns the longest pause that has ended since the last call.
func (c *Client) TakePause() (longest Pause) {
	c.mu.Lock()
	defer c.mu.Unlock()
	longest, c.longest = c.longest, Pause{}
	return longest
}
