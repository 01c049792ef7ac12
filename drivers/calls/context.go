package calls

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// RunWithContext runs do, which may hang on a disk or in the kernel, in its own goroutine. If ctx
// is done first, it returns cairn.ErrTimeout and do keeps running.
func RunWithContext(ctx context.Context, do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("storage does not answer: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
	}
}
