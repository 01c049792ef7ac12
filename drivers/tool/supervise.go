package tool

import (
	"context"
	"time"
)

// The delay between restarts doubles up to maxBackoff. It is reset once a program has run for
// healthyRunTime.
const (
	maxBackoff     = 30 * time.Second
	healthyRunTime = time.Minute
)

// Supervise calls run repeatedly, with exponential backoff starting at initialDelay, until ctx is
// done. run must run a program until it exits, and return the reason. report is called for each
// unexpected exit, with the delay before the restart.
func Supervise(ctx context.Context, initialDelay time.Duration, run func(context.Context) error, report func(err error, pause time.Duration)) {
	pause := initialDelay
	for ctx.Err() == nil {
		started := time.Now()
		err := run(ctx)
		if ctx.Err() != nil {
			return
		}
		if time.Since(started) > healthyRunTime {
			pause = initialDelay
		}
		report(err, pause)
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
		}
		pause = min(2*pause, maxBackoff)
	}
}
