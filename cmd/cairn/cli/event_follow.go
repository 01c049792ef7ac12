package cli

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Bounds of the backoff between attempts to resume an event stream.
const (
	resumeMin = 100 * time.Millisecond
	resumeMax = 5 * time.Second
)

// followEvents prints new events until ctx is cancelled. After a lost connection it resumes from
// the last seen event, on any node that responds. Any other error ends it, for example if the
// server has discarded events that were not printed yet.
func (l *eventPrinter) followEvents(ctx context.Context) error {
	pause := resumeMin
	for {
		seen := l.lastSeq
		err := l.streamEvents(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case !isResumableStreamError(err):
			return err
		case l.lastSeq > seen:
			pause = resumeMin
		}
		if pause == resumeMin {
			l.notef("events: interrupted after event %d, resuming when a node responds: %s", l.lastSeq, err)
		}
		if !sleep(ctx, pause) {
			return nil
		}
		pause = min(2*pause, resumeMax)
	}
}

// streamEvents prints the events of one stream and returns the error that ended it.
func (l *eventPrinter) streamEvents(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Send the bare ID too, because older nodes ignore the Resource filter. Those nodes omit the
	// events of the resource's snapshots and replicas.
	_, id, _ := strings.Cut(l.resource, "/")
	stream, err := l.FollowEvents(ctx, &pb.FollowEventsRequest{After: l.lastSeq, Resource: l.resource, Id: id})
	if err != nil {
		return err
	}
	for {
		message, err := stream.Recv()
		if err != nil {
			return err
		}
		if event := message.GetEvent(); event != nil {
			if err := l.printNewEvents(event); err != nil {
				return err
			}
		}
		l.lastSeq = max(l.lastSeq, message.GetSeq())
	}
}

// isResumableStreamError reports whether a stream ended only because its node went away, so that a
// new stream may succeed.
func isResumableStreamError(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, cairn.ErrUnavailable)
}

// sleep waits for the given duration. It returns false if ctx is cancelled first.
func sleep(ctx context.Context, pause time.Duration) bool {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
