package tool

import (
	"context"
	"os"
	"time"
)

// Deprecated: Use [Supervise].
func Keep(ctx context.Context, initialDelay time.Duration, run func(context.Context) error, report func(err error, pause time.Duration)) {
	Supervise(ctx, initialDelay, run, report)
}

// Deprecated: Use [StartDetached].
func Leave(ctx context.Context, name string, args []string, log *os.File) (string, error) {
	return StartDetached(ctx, name, args, log)
}
