package client

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Wait calls the check callback until it reports done or returns an error. The first call is
// immediate. Further calls follow each event of resource id whose sequence number exceeds the after
// parameter. Mutation responses carry such a number. Wait does not poll.
//
// Wait survives node restarts and leader changes, so ctx should have a deadline. When ctx ends, the
// error is cairn.ErrTimeout or context.Canceled.
func (c *Client) Wait(ctx context.Context, id string, after uint64, check func(context.Context) (done bool, err error)) error {
	f := &waiter{client: c, id: id, after: after, check: check}
	for {
		err := f.recheckOnEachEvent(ctx)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return interruptedWaitError(ctx, id)
		case errors.Is(err, cairn.ErrStale):
			err = f.skipToNewestEvent(ctx)
		}
		if err != nil && !isRetryable(err) {
			return err
		}
		if !f.delay.sleep(ctx) {
			return interruptedWaitError(ctx, id)
		}
	}
}

// interruptedWaitError returns the error for a wait whose context ended first.
func interruptedWaitError(ctx context.Context, id string) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("wait for %s: %w", id, cairn.ErrTimeout)
	}
	return fmt.Errorf("wait for %s: %w", id, ctx.Err())
}

// waiter holds the state of one Client.Wait call.
type waiter struct {
	client *Client
	id     string
	after  uint64
	check  func(context.Context) (bool, error)
	delay  retryDelay
}

// recheckOnEachEvent calls f.check, then calls it again for each message of one event stream. It
// returns nil when f.check reports done, and an error when f.check or the stream fails.
func (f *waiter) recheckOnEachEvent(ctx context.Context) error {
	if done, err := f.check(ctx); err != nil || done {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events, err := f.client.Events().FollowEvents(ctx, &pb.FollowEventsRequest{After: f.after, Id: f.id})
	if err != nil {
		return err
	}
	for {
		message, err := events.Recv()
		if errors.Is(err, io.EOF) {
			return fmt.Errorf("events: the server ended the stream: %w", cairn.ErrUnavailable)
		}
		if err != nil {
			return err
		}
		f.after, f.delay = max(f.after, message.GetSeq()), 0
		// Check on heartbeats too, because not every change produces an event.
		if done, err := f.check(ctx); err != nil || done {
			return err
		}
	}
}

// skipToNewestEvent moves the cursor to the newest event, after the server has pruned events that
// the client had not read. The next call of f.check sees the effects of the skipped events.
func (f *waiter) skipToNewestEvent(ctx context.Context) error {
	response, err := f.client.Events().ListEvents(ctx, &pb.ListEventsRequest{Id: f.id, PageSize: 1})
	if err == nil {
		f.after = response.GetNewest()
	}
	return err
}
