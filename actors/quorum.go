package actors

import (
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
)

// AwaitQuorum repeats a linearizable read while the cluster does not respond, until ctx ends.
func AwaitQuorum[T any](ctx context.Context, read func(context.Context) (T, error)) (T, error) {
	for {
		result, err := read(ctx)
		if !errors.Is(err, cairn.ErrUnavailable) && !errors.Is(err, cairn.ErrTimeout) && !errors.Is(err, context.DeadlineExceeded) {
			return result, err
		}
		select {
		case <-ctx.Done():
			return result, err
		case <-time.After(time.Second):
		}
	}
}
